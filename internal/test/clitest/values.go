package clitest

import (
	"github.com/kvasirdb/kvasir/client"
)

// Records returns the records of a namespace by their keys.
func (c *Cluster) Records(namespace string) map[string]client.Record {
	c.t.Helper()
	reader := c.Client()
	defer reader.Close()
	out := map[string]client.Record{}
	for rec, err := range reader.Scan(c.t.Context(), client.Range{}, client.Namespace(namespace)) {
		if err != nil {
			c.t.Fatal(err)
		}
		out[string(rec.Key)] = rec
	}
	return out
}

// Values returns the values of a namespace by their keys.
func (c *Cluster) Values(namespace string) map[string]string {
	c.t.Helper()
	out := map[string]string{}
	for key, rec := range c.Records(namespace) {
		out[key] = string(rec.Value)
	}
	return out
}

// Clear deletes all records of the namespace default.
func (c *Cluster) Clear() {
	c.t.Helper()
	c.Run("del", "--all", "--yes").Want(c.t, 0)
}
