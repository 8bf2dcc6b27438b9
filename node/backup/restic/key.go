package restic

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"time"

	//lint:ignore SA1019 the format authenticates with Poly1305-AES
	"golang.org/x/crypto/poly1305"
	"golang.org/x/crypto/scrypt"
)

// key encrypts with AES-256 in counter mode, and authenticates with Poly1305-AES.
type key struct {
	MAC struct {
		K []byte `json:"k"` // 16 bytes: key of AES
		R []byte `json:"r"` // 16 bytes: part of that of Poly1305
	} `json:"mac"`
	Encrypt []byte `json:"encrypt"` // 32 bytes
}

const (
	keyBytes = 64
	// overhead is how much longer a sealed text is: the nonce before and the authentication after it.
	overhead = aes.BlockSize + poly1305.TagSize
)

func newKey() *key {
	raw := make([]byte, keyBytes)
	rand.Read(raw)
	return splitKey(raw)
}

func splitKey(raw []byte) *key {
	k := &key{Encrypt: raw[:32]}
	k.MAC.K, k.MAC.R = raw[32:48], raw[48:]
	return k
}

func (k *key) valid() bool { return len(k.Encrypt) == 32 && len(k.MAC.K) == 16 && len(k.MAC.R) == 16 }

// seal returns nonce, ciphertext and authentication.
func (k *key) seal(plain []byte) []byte {
	out := make([]byte, aes.BlockSize+len(plain), len(plain)+overhead)
	nonce, text := out[:aes.BlockSize], out[aes.BlockSize:]
	rand.Read(nonce)
	cipher.NewCTR(block(k.Encrypt), nonce).XORKeyStream(text, plain)
	var tag [poly1305.TagSize]byte
	poly1305.Sum(&tag, text, k.once(nonce))
	return append(out, tag[:]...)
}

var errChanged = errors.New("its content has changed")

// open undoes seal. It changes sealed.
func (k *key) open(sealed []byte) ([]byte, error) {
	if len(sealed) < overhead {
		return nil, errChanged
	}
	nonce, text := sealed[:aes.BlockSize], sealed[aes.BlockSize:len(sealed)-poly1305.TagSize]
	tag := [poly1305.TagSize]byte(sealed[len(sealed)-poly1305.TagSize:])
	if !poly1305.Verify(&tag, text, k.once(nonce)) {
		return nil, errChanged
	}
	cipher.NewCTR(block(k.Encrypt), nonce).XORKeyStream(text, text)
	return text, nil
}

// once returns the key of Poly1305 for one nonce.
func (k *key) once(nonce []byte) *[32]byte {
	var out [32]byte
	copy(out[:], k.MAC.R)
	block(k.MAC.K).Encrypt(out[16:], nonce)
	return &out
}

func block(key []byte) cipher.Block {
	b, err := aes.NewCipher(key)
	if err != nil {
		panic(err) // impossible: see valid
	}
	return b
}

// keyFile is a file in the directory keys: the repository's key, encrypted with a password.
type keyFile struct {
	Created  time.Time `json:"created"`
	Username string    `json:"username"`
	Hostname string    `json:"hostname"`
	KDF      string    `json:"kdf"`
	N        int       `json:"N"`
	R        int       `json:"r"`
	P        int       `json:"p"`
	Salt     []byte    `json:"salt"`
	Data     []byte    `json:"data"`
}

const (
	// scryptN costs 32 MiB and about 0.1 s for each attempt.
	scryptN, scryptR, scryptP = 1 << 15, 8, 1
	// maxScrypt limits what a foreign file can demand, in bytes of memory.
	maxScrypt = 512 << 20
	// maxKeys limits the passwords that a repository can have.
	maxKeys = 20
)

// KeyCost is the parameter N of scrypt (RFC 7914) for the passwords of new repositories. Only a TestMain may change it.
var KeyCost = scryptN

// derive returns the key that a password gives.
func (f *keyFile) derive(password string) (*key, error) {
	if f.KDF != "scrypt" || f.N < 2 || f.R < 1 || f.P < 1 || f.P > 16 || f.N > maxScrypt/128/f.R {
		return nil, fmt.Errorf("its parameters %s N=%d r=%d p=%d are not supported", f.KDF, f.N, f.R, f.P)
	}
	raw, err := scrypt.Key([]byte(password), f.Salt, f.N, f.R, f.P, keyBytes)
	if err != nil {
		return nil, err
	}
	return splitKey(raw), nil
}

// save stores the key, encrypted with the password, and returns the name of the file.
func (k *key) save(ctx context.Context, s Storage, password string) (string, error) {
	f := keyFile{Created: time.Now().UTC(), Username: "root", Hostname: "appliance", KDF: "scrypt", N: KeyCost, R: scryptR, P: scryptP, Salt: make([]byte, 64)}
	rand.Read(f.Salt)
	with, err := f.derive(password)
	if err != nil {
		return "", err
	}
	plain, err := json.Marshal(k)
	if err != nil {
		return "", err
	}
	f.Data = with.seal(plain)
	raw, err := json.Marshal(f)
	if err != nil {
		return "", err
	}
	name := keyDir + "/" + idOf(raw).String()
	return name, s.Save(ctx, name, raw)
}

// firstKey stores the key of a new repository. It takes over that of an earlier attempt, which may still be running.
// Each attempt stores a file of its own and then reads the others, so two with different keys cannot both succeed.
func firstKey(ctx context.Context, s Storage, password string) (*key, error) {
	k, err := findKey(ctx, s, password, func(*key) error { return nil })
	if err != nil {
		k = newKey()
	}
	own, err := k.save(ctx, s, password)
	if err != nil {
		return nil, err
	}
	if err := k.sole(ctx, s, own, password); err != nil {
		return nil, errors.Join(err, s.Remove(context.WithoutCancel(ctx), own))
	}
	return k, nil
}

// sole returns ErrBegun if a file besides own has another key or password.
func (k *key) sole(ctx context.Context, s Storage, own, password string) error {
	files, err := keyFiles(ctx, s)
	for _, f := range files {
		if f.Name == own {
			continue
		}
		switch other, err := loadKey(ctx, s, f.Name, password); {
		case errors.Is(err, ErrPassword), errors.Is(err, ErrDamaged), err == nil && !slices.Equal(other.Encrypt, k.Encrypt):
			return ErrBegun
		case err != nil && !errors.Is(err, fs.ErrNotExist): // else that attempt has given up
			return err
		}
	}
	return err
}

// keyFiles lists the keys, without temporary files.
func keyFiles(ctx context.Context, s Storage) ([]Entry, error) {
	files, err := s.List(ctx, keyDir)
	return slices.DeleteFunc(files, func(f Entry) bool { _, ok := f.id(); return !ok }), err
}

// findKey returns the first key that fits: an attempt to make the repository may have left another one. The error is
// ErrPassword if no key file has the password.
func findKey(ctx context.Context, s Storage, password string, fits func(*key) error) (*key, error) {
	files, err := keyFiles(ctx, s)
	if err != nil {
		return nil, err
	}
	wrong := error(ErrPassword)
	for _, f := range files[:min(len(files), maxKeys)] {
		k, err := loadKey(ctx, s, f.Name, password)
		if err == nil {
			err = fits(k)
		}
		if err == nil {
			return k, nil
		}
		if !errors.Is(err, ErrPassword) {
			wrong = err
		}
	}
	if len(files) == 0 {
		return nil, damaged(keyDir, errors.New("it has no keys"))
	}
	return nil, wrong
}

func loadKey(ctx context.Context, s Storage, name, password string) (*key, error) {
	raw, err := s.Load(ctx, name, 0, 0)
	if err != nil {
		return nil, err
	}
	var f keyFile
	if path.Base(name) != idOf(raw).String() { // else it would look like a wrong password
		return nil, damaged(name, errChanged)
	}
	if err := json.Unmarshal(raw, &f); err != nil {
		return nil, damaged(name, err)
	}
	with, err := f.derive(password)
	if err != nil {
		return nil, damaged(name, err)
	}
	plain, err := with.open(f.Data)
	if err != nil {
		return nil, ErrPassword
	}
	k := &key{}
	if err := json.Unmarshal(plain, k); err != nil || !k.valid() {
		return nil, damaged(name, errors.New("it has no key"))
	}
	return k, nil
}
