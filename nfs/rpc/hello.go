package rpc

import (
	"errors"
	"fmt"
	"io"
	"strings"
)

// A connection to a volume starts with one line in each direction, before any RPC record:
//
//	client: "appliance-nfs/1 VOLUME\n"
//	server: "ok\n"  or  "error REASON\n"  or  "fenced REASON\n"
//
// It names the volume, so that every hop (agent endpoint, tunnel, server) can route and authorize
// the connection without parsing RPC. A kernel client does not send it; the agent's endpoint for
// kernel clients adds it.
const hello = "appliance-nfs/1 "

// maxHello limits the length of a line: a volume name of 255 bytes and a reason.
const maxHello = 1024

// ErrRefused: the server refused the volume. It is wrapped with the reason.
var ErrRefused = errors.New("volume refused")

// ErrFenced is a permanent refusal: nothing on this host may use the volume any more, and its locks
// may belong to another client. It also is an ErrRefused.
var ErrFenced = fmt.Errorf("%w: fenced", ErrRefused)

// ErrBadDisk is the refusal of a node that keeps no copies for now. It also is an ErrRefused.
var ErrBadDisk = fmt.Errorf("%w: its disk hangs or fails, or it stops", ErrRefused)

// WriteHello sends the name of the connection's volume.
func WriteHello(w io.Writer, volume string) error {
	_, err := io.WriteString(w, hello+volume+"\n")
	return err
}

// ReadHello reads the volume's name, and no data after the line.
func ReadHello(r io.Reader) (string, error) {
	line, err := readLine(r)
	if err != nil {
		return "", err
	}
	v, ok := strings.CutPrefix(line, hello)
	if !ok || v == "" {
		return "", fmt.Errorf("not a volume connection: starts with %.20q", line)
	}
	return v, nil
}

// WriteHelloReply accepts the volume (nil) or refuses it.
func WriteHelloReply(w io.Writer, refusal error) error {
	s := "ok\n"
	if refusal != nil {
		kind := "error"
		if errors.Is(refusal, ErrFenced) {
			kind = "fenced"
		} else if errors.Is(refusal, ErrBadDisk) {
			kind = "bad-disk"
		}
		s = strings.NewReplacer("\n", " ", "\r", " ").Replace(fmt.Sprintf("%s %.900s", kind, refusal)) + "\n"
	}
	_, err := io.WriteString(w, s)
	return err
}

// ReadHelloReply returns nil if the volume was accepted, or an error that wraps ErrRefused.
func ReadHelloReply(r io.Reader) error {
	line, err := readLine(r)
	if err != nil {
		return err
	}
	if line == "ok" {
		return nil
	}
	if strings.HasPrefix(line, "bad-disk ") {
		return ErrBadDisk
	}
	if why, ok := strings.CutPrefix(line, "fenced "); ok {
		return fmt.Errorf("%w: %s", ErrFenced, why)
	}
	return fmt.Errorf("%w: %s", ErrRefused, strings.TrimPrefix(line, "error "))
}

func readLine(r io.Reader) (string, error) {
	var b [1]byte
	var line []byte
	for len(line) < maxHello {
		if _, err := io.ReadFull(r, b[:]); err != nil {
			return "", err
		}
		if b[0] == '\n' {
			return string(line), nil
		}
		line = append(line, b[0])
	}
	return "", errors.New("first line too long")
}
