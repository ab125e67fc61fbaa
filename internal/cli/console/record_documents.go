package console

import (
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// ReceiptDoc says what an answer rests on.
func ReceiptDoc(r client.Receipt) Object {
	return Object{
		"version", r.Version.String(), "epoch", r.Epoch, "n", r.N, "needed", r.Needed, "acknowledged", r.Acknowledged,
		"strength", r.Strength.String(), "vnode", r.Vnode, "coordinator", r.Coordinator, "repaired", r.Repaired,
	}
}

// BytesDoc is a key or a value: as text, or in base64 if it is not UTF-8.
func BytesDoc(name string, b []byte) Object {
	field, text := bytesField(name, b)
	return Object{field, text}
}

// ExpiryDoc is when a record expires, or null if it never does.
func ExpiryDoc(at time.Time) *string {
	if at.IsZero() {
		return nil
	}
	return new(at.UTC().Format(time.RFC3339Nano))
}
