package cryptfs

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
)

// A key file is: keyFileMagic, the ID of the master key, the store keys sealed by AES-GCM, and a CRC-32 of all that. The CRC tells a
// damaged file from one for another master key.
const (
	keyFileMagic    = "KVKEYS01"
	keyFileHead     = len(keyFileMagic) + masterkey.IDBytes
	storeKeyBytes   = 32
	maxStoreKeys    = 1 << 16
	maxKeyFileBytes = 1024 + maxStoreKeys*storeKeyBytes
)

type storeKey [storeKeyBytes]byte

// storeKeys is the content of a key file. It is immutable.
type storeKeys struct {
	// all has the oldest key first. The header of a file names a key by its index.
	all []storeKey
	// master is the ID of the master key that has sealed them into file.
	master string
	file   []byte
}

// current returns the index of the key for new files.
func (s *storeKeys) current() int { return len(s.all) - 1 }

func sealer(master masterkey.Key) cipher.AEAD {
	block, err := aes.NewCipher(master.Derive("kvasir store keys"))
	if err != nil {
		panic(err) // only for a key of another size
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		panic(err) // only for another cipher
	}
	return aead
}

func seal(master masterkey.Key, all []storeKey) *storeKeys {
	var plain []byte
	for _, key := range all {
		plain = append(plain, key[:]...)
	}
	head := []byte(keyFileMagic + master.ID())
	file := slices.Concat(head, sealer(master).Seal(nil, nil, plain, head))
	file = binary.BigEndian.AppendUint32(file, crc32.ChecksumIEEE(file))
	return &storeKeys{all: all, master: master.ID(), file: file}
}

// unseal returns the keys in a key file, or else the ID of the master key that it needs. It returns neither for a damaged file.
func unseal(file []byte, masters masterkey.Keys) (_ *storeKeys, needed string) {
	end := len(file) - crc32.Size
	if end < keyFileHead || !bytes.HasPrefix(file, []byte(keyFileMagic)) || crc32.ChecksumIEEE(file[:end]) != binary.BigEndian.Uint32(file[end:]) {
		return nil, ""
	}
	id := string(file[len(keyFileMagic):keyFileHead])
	master, found := masters.Find(id)
	if !found {
		return nil, id
	}
	plain, err := sealer(master).Open(nil, nil, file[keyFileHead:end], file[:keyFileHead])
	if err != nil {
		return nil, ""
	}
	keys := &storeKeys{master: id, file: file}
	for key := range slices.Chunk(plain, storeKeyBytes) {
		keys.all = append(keys.all, storeKey(key))
	}
	return keys, ""
}
