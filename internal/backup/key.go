package backup

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"

	"filippo.io/age"
)

// Key encrypts the files of a target. Without a key, nil, they are compressed only.
type Key struct{ identity *age.X25519Identity }

// NewKey returns a random key. Its text is a file that the program age understands, too.
func NewKey() (text string, err error) {
	id, err := age.GenerateX25519Identity()
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("# The backups that were made with this key cannot be read without it.\n%s\n", id), nil
}

// ReadKey reads the file of a key.
func ReadKey(path string) (*Key, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	ids, err := age.ParseIdentities(f)
	if err == nil && len(ids) != 1 {
		err = fmt.Errorf("it has %d keys: want one", len(ids))
	}
	if err != nil {
		return nil, fmt.Errorf("%s is not a backup key: %w (kvctl backup key creates one)", path, err)
	}
	id, ok := ids[0].(*age.X25519Identity)
	if !ok {
		return nil, errors.New("the key has another type: kvctl backup key creates one")
	}
	return &Key{id}, nil
}

// nameOf returns the name of an object, a hash of its content. With a key, nobody without the key can tell from the name
// what an object contains.
func (k *Key) nameOf(content []byte) string {
	if k == nil {
		sum := sha256.Sum256(content)
		return hex.EncodeToString(sum[:])
	}
	secret := sha256.Sum256([]byte("kvasir names of objects " + k.identity.String()))
	h := hmac.New(sha256.New, secret[:])
	h.Write(content)
	return hex.EncodeToString(h.Sum(nil))
}
