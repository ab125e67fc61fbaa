package caspaxos

// Lifespans knows the values that end by themselves, as a hash does whose fields all expire. The record of such a value expires no later
// than that, and the value keeps the expiry of its key. Times are in milliseconds since 1970, and 0 is never.
type Lifespans interface {
	// KeyExpiry returns the expiry of the key of a record.
	KeyExpiry(value []byte, expiresAt int64) int64
	// Limit returns the value and the expiry of the record for a new value.
	Limit(value []byte, keyExpiresAt int64) (_ []byte, expiresAt int64)
	// Retimed returns the value to put in order to change the expiry of its key, or nil if the value does not keep that expiry.
	Retimed(value []byte) []byte
}
