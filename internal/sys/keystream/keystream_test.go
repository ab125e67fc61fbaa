package keystream

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestAnyRangeDecrypts(t *testing.T) {
	random, stream := rand.New(rand.NewPCG(1, 2)), New([KeyBytes]byte{1})
	plain := make([]byte, 3*maxBufferBytes)
	rand.NewChaCha8([32]byte{}).Read(plain)
	var file bytes.Buffer
	w := stream.Writer(&file)
	for rest := slices.Clone(plain); len(rest) > 0; {
		n := min(len(rest), 1+random.IntN(1<<random.IntN(20)))
		if written, err := w.Write(rest[:n]); written != n || err != nil || !bytes.Equal(rest[:n], plain[len(plain)-len(rest):][:n]) {
			t.Fatalf("wrote %d of %d bytes, or changed them: %v", written, n, err)
		}
		rest = rest[n:]
	}
	if bytes.Contains(file.Bytes(), plain[:16]) {
		t.Fatal("the file is not encrypted")
	}
	for range 500 {
		at := random.IntN(len(plain))
		end := min(len(plain), at+random.IntN(100))
		b := slices.Clone(file.Bytes()[at:end])
		stream.Decrypt(b, int64(at))
		if !bytes.Equal(b, plain[at:end]) {
			t.Fatalf("bytes %d to %d differ", at, end)
		}
	}
}

// failsOnce counts its calls.
type failsOnce int

func (calls *failsOnce) Write(b []byte) (int, error) {
	*calls++
	if *calls == 1 {
		return 1, errors.New("no space")
	}
	return len(b), nil
}

func TestNoWriteFollowsAFailedOne(t *testing.T) {
	var calls failsOnce
	w := New([KeyBytes]byte{}).Writer(&calls)
	for range 2 {
		if _, err := w.Write([]byte("secret")); err == nil || calls != 1 {
			t.Fatalf("error %v after %d calls", err, calls)
		}
	}
}
