package rows

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// etcd reads a key of etcd. Keys and values are in base64. Fields that are zero or empty are left out.
func (r *Foreign) etcd(raw json.RawMessage) (rec Record, err error) {
	var kv struct {
		Key, Value string
		Lease      json.RawMessage // a number, or a number in quotes
	}
	if err := json.Unmarshal(raw, &kv); err != nil {
		return rec, fmt.Errorf("this is no key of etcd: %w", err)
	}
	if rec.Key, err = fromBase64("key", kv.Key); err != nil {
		return rec, err
	}
	if rec.Value, err = fromBase64("value", kv.Value); err != nil {
		return rec, err
	}
	if len(rec.Value) > 0 {
		r.valued++
	}
	lease := strings.Trim(string(kv.Lease), `"`)
	switch ttl := r.fields.LeaseTTL; {
	case lease == "" || lease == "0" || lease == "null":
	case ttl == 0:
		return rec, Ambiguous("key %q has a lease, and the file does not say when it ends: give the time to live of such keys with --lease-ttl 60s, or keep them for good with --lease-ttl never", rec.Key)
	case ttl < 0:
		rec.Never = true
	default:
		rec.ExpiresAt = r.fields.Now().Add(ttl)
	}
	return rec, nil
}

// consul reads a key of Consul, whose value is in base64.
func (r *Foreign) consul(raw json.RawMessage) (rec Record, err error) {
	if !isConsul(raw) {
		return rec, fmt.Errorf("this is no key of Consul: %s", shortJSON(raw))
	}
	var kv struct {
		Key, Value string
		Flags      uint64
	}
	if err := json.Unmarshal(raw, &kv); err != nil {
		return rec, fmt.Errorf("this is no key of Consul: %w", err)
	}
	if kv.Flags != 0 {
		r.flagged++
	}
	rec.Key = []byte(kv.Key)
	rec.Value, err = fromBase64("value", kv.Value)
	return rec, err
}

// isConsul reports whether an object has the fields that consul kv export writes.
func isConsul(object json.RawMessage) bool {
	fields, err := readObject(object)
	if err != nil || fields["key"] == nil || fields["flags"] == nil || fields["value"] == nil {
		return false
	}
	for name := range fields {
		if !slices.Contains([]string{"key", "flags", "value", "namespace", "partition"}, name) {
			return false
		}
	}
	return true
}

func fromBase64(name, text string) ([]byte, error) {
	b, err := base64.StdEncoding.Strict().DecodeString(text)
	if err != nil {
		return nil, fmt.Errorf("the %s is not in base64: %w", name, err)
	}
	return b, nil
}
