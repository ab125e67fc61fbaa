// Package masterkey gets the keys with which a process encrypts its data directory, from a file or a command. No error and no formatted
// value of this package contains a key.
package masterkey

import (
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
)

const (
	secretBytes = 32
	// IDBytes is the length of what Key.ID returns.
	IDBytes = 16
)

// Key is a master key.
type Key struct{ secret *[secretBytes]byte }

// Keys are the keys of a source, in its order. The first one encrypts, and all of them decrypt. A process without a source has none.
type Keys []Key

// New returns a random key.
func New() Key {
	k := Key{new([secretBytes]byte)}
	rand.Read(k.secret[:])
	return k
}

// Derive returns a secret for a purpose. It reveals nothing about the key, or about the secrets for other purposes.
func (k Key) Derive(purpose string) []byte {
	derived, err := hkdf.Key(sha256.New, k.secret[:], nil, purpose, secretBytes)
	if err != nil {
		panic(err) // only for a length that is out of range
	}
	return derived
}

// ID names the key. It is no secret.
func (k Key) ID() string { return hex.EncodeToString(k.Derive("kvasir key id"))[:IDBytes] }

// Text returns the key as the lines of a key file.
func (k Key) Text() string {
	return fmt.Sprintf("# Kvasir encryption key %s\n%s\n", k.ID(), base64.StdEncoding.EncodeToString(k.secret[:]))
}

// IDs returns the names of the keys.
func (keys Keys) IDs() (ids []string) {
	for _, k := range keys {
		ids = append(ids, k.ID())
	}
	return ids
}

// Find returns the key with an ID.
func (keys Keys) Find(id string) (_ Key, found bool) {
	for _, k := range keys {
		if k.ID() == id {
			return k, true
		}
	}
	return Key{}, false
}

// Parse reads one key from each line that is neither empty nor a comment. It returns at least one key, or an error.
func Parse(text string) (keys Keys, _ error) {
	for i, line := range strings.Split(strings.TrimPrefix(text, "\ufeff"), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		secret, err := base64.StdEncoding.DecodeString(line)
		if err != nil || len(secret) != secretBytes {
			return nil, fmt.Errorf("line %d is not a key: want %d bytes in base64, as kvctl encryption key prints them", i+1, secretBytes)
		}
		keys = append(keys, Key{(*[secretBytes]byte)(secret)})
	}
	if len(keys) == 0 {
		return nil, errors.New("there is no key: kvctl encryption key prints a new one")
	}
	return keys, nil
}
