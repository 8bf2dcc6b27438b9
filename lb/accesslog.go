package lb

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"
)

// An Access is one line of the access log.
type Access struct {
	Time      time.Time     // when the request arrived
	Client    string        // address of the visitor
	Method    string        //
	Host      string        //
	Path      string        // as it came, but without the query, which may have passwords
	Status    int           // 0: no response
	Bytes     int64         // of the response's body
	Duration  time.Duration // whole exchange
	Route     string        // host and path prefix of the route
	Service   string        //
	Release   string        //
	Backend   string        // task id
	Retries   int           //
	RequestID string        // X-Request-Id
	TraceID   string        // of the client's traceparent (W3C Trace Context)
}

const (
	// accessQueue holds the lines of 50 ms at 80,000 requests a second, for a disk that pauses.
	accessQueue = 4 << 10
	// accessPause is how long lines are collected before they are written: waking up for
	// each would cost more than the line.
	accessPause = 50 * time.Millisecond
	// accessBatch ends that pause. Thousands of lines at once would take a core from requests
	// for milliseconds.
	accessBatch = 256
)

// An AccessLog writes JSON lines without delaying requests: when the writer
// cannot keep up, lines are dropped, and a line says how many.
type AccessLog struct {
	node   string
	wake   chan struct{} // has an element when the first line is queued
	full   chan struct{} // and when accessBatch are
	mu     sync.Mutex
	queue  []Access // not yet written; guarded by mu, like the next two
	drop   uint64   // lines since the last write that found the queue full
	routes map[routeKey]*routeCount
}

// routeCount sums up the requests of a route and a release.
type routeCount struct {
	status [6]uint64 // by class
	took   durations
}

type routeKey struct{ route, release string }

// maxRoutes limits the pairs of route and release that are counted. If there are more after many
// releases, all begin at zero again, as after a restart.
const maxRoutes = 4096

// count adds a request to those of its route. Here it costs the request nothing.
func (l *AccessLog) count(a *Access) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.countLocked(a)
}

func (l *AccessLog) countLocked(a *Access) {
	k := routeKey{a.Route, a.Release}
	c := l.routes[k]
	if c == nil {
		if len(l.routes) >= maxRoutes {
			clear(l.routes)
		}
		c = new(routeCount)
		l.routes[k] = c
	}
	c.status[min(max(a.Status/100, 0), 5)]++
	if a.Status != http.StatusSwitchingProtocols { // that lasts as long as its connection
		c.took.add(a.Duration, 1)
	}
}

// NewAccessLog makes a log whose lines name the node; nothing is written until Run.
func NewAccessLog(node string) *AccessLog {
	return &AccessLog{node: node, wake: make(chan struct{}, 1), full: make(chan struct{}, 1), routes: map[routeKey]*routeCount{}}
}

// maxLogged limits each text of a visitor in a line, in bytes: a few long ones would displace all others.
const maxLogged = 1 << 10

func (l *AccessLog) add(a Access) {
	if len(a.Method)+len(a.Host)+len(a.Path) > maxLogged {
		cut := func(s string) string { return strings.Clone(s[:min(len(s), maxLogged)]) }
		a.Method, a.Host, a.Path = cut(a.Method), cut(a.Host), cut(a.Path)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch len(l.queue) {
	case accessQueue:
		l.drop++
		l.countLocked(&a)
		return
	case 0:
		signal(l.wake)
	case accessBatch - 1:
		signal(l.full)
	}
	l.queue = append(l.queue, a)
}

// signal gives c an element unless it has one.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// take returns what is queued, and how many lines were lost. The next lines go to spare.
func (l *AccessLog) take(spare []Access) (lines []Access, lost uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	lines, lost = l.queue, l.drop
	l.queue, l.drop = spare[:0], 0
	return lines, lost
}

// Run writes lines to w until ctx ends, then those still queued. Each Write has whole lines.
func (l *AccessLog) Run(ctx context.Context, w io.Writer) error {
	pause := time.NewTimer(0)
	defer pause.Stop()
	var buf []byte
	var lines []Access
	for last := false; !last; {
		select {
		case <-l.wake:
			pause.Reset(accessPause)
			select {
			case <-pause.C:
			case <-l.full:
			case <-ctx.Done():
			}
		case <-ctx.Done():
			last = true
		}
		var lost uint64
		if lines, lost = l.take(lines); len(lines) == 0 && lost == 0 {
			continue
		}
		buf = buf[:0]
		for i := range lines {
			buf = l.append(buf, &lines[i])
		}
		if lost > 0 {
			buf = append(strconv.AppendUint(append(l.begin(buf, time.Now()), `,"dropped":`...), lost, 10), "}\n"...)
		}
		if _, err := w.Write(buf); err != nil { // a full disk must not stop the ingress
			l.mu.Lock()
			l.drop += lost + uint64(len(lines))
			l.mu.Unlock()
		}
		if len(lines) < cap(lines)/4 { // the memory of a busy time
			lines, buf = nil, nil
		}
		clear(lines) // its texts
	}
	return nil
}

// begin writes the fields of every line. The time has a fixed length, so that lines can be
// sorted as text.
func (l *AccessLog) begin(b []byte, at time.Time) []byte {
	b = at.UTC().AppendFormat(append(b, `{"time":"`...), "2006-01-02T15:04:05.000000Z")
	return text(append(b, '"'), "node", l.node)
}

func (l *AccessLog) append(b []byte, a *Access) []byte {
	l.count(a)
	b = l.begin(b, a.Time)
	b = text(text(text(text(b, "client", a.Client), "method", a.Method), "host", a.Host), "path", a.Path)
	b = strconv.AppendInt(append(b, `,"status":`...), int64(a.Status), 10)
	b = strconv.AppendInt(append(b, `,"bytes":`...), a.Bytes, 10)
	b = strconv.AppendFloat(append(b, `,"ms":`...), float64(a.Duration.Microseconds())/1000, 'f', -1, 64)
	b = text(text(text(text(b, "route", a.Route), "service", a.Service), "release", a.Release), "backend", a.Backend)
	if a.Retries > 0 {
		b = strconv.AppendInt(append(b, `,"retries":`...), int64(a.Retries), 10)
	}
	return append(text(text(b, "requestId", a.RequestID), "traceId", a.TraceID), "}\n"...)
}

// text appends a field, unless it is empty.
func text(b []byte, name, value string) []byte {
	if value == "" {
		return b
	}
	b = append(append(append(b, `,"`...), name...), `":`...)
	for i := range len(value) {
		if c := value[i]; c < ' ' || c == '"' || c == '\\' || c > '~' {
			quoted, _ := json.Marshal(value) // never fails
			for _, r := range string(quoted) {
				if unicode.IsPrint(r) || r > 0xffff {
					b = utf8.AppendRune(b, r)
				} else { // a terminal could obey it
					b = fmt.Appendf(b, `\u%04x`, r)
				}
			}
			return b
		}
	}
	return append(append(append(b, '"'), value...), '"')
}

// traceID returns the trace that a request belongs to, "" if it has no valid one. The proxy passes the
// header on as it is: it reports no spans, and the flag in a header of its own would decide for
// the apps whether they do.
func traceID(parent string) string {
	const size = len("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01") // W3C Trace Context, 3.2; later versions may add fields
	if len(parent) < size || len(parent) > size && (parent[:2] == "00" || parent[size] != '-') || parent[:2] == "ff" {
		return ""
	}
	for i, c := range []byte(parent[:size]) {
		if dash := i == 2 || i == 35 || i == 52; dash != (c == '-') || !dash && (c < '0' || c > '9') && (c < 'a' || c > 'f') {
			return ""
		}
	}
	trace, span := parent[3:35], parent[36:52]
	if strings.Trim(trace, "0") == "" || strings.Trim(span, "0") == "" {
		return ""
	}
	return trace
}
