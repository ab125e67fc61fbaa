package client

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/base64"
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/scantoken"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// ScanPage returns one page of a range, and a token for the next one. The token is empty only if no record follows. Pass it as resume,
// with the same Prefix, Start, End, namespace and direction. A page has r.Limit records, except for the last one. Without a limit, a page
// has up to 10,000 records and about 1 MiB, and may be empty although more follow.
//
//	orders, next, err := c.ScanPage(ctx, client.Range{Prefix: []byte("order/"), Limit: 20}, []byte(request.FormValue("page")), client.Reverse())
//
// A token is safe to give to a browser: it consists of the letters, digits, "-" and "_", and it is encrypted, so it shows no key. A token
// that was changed, or belongs to another range or cluster, is an ErrInvalidArgument. Tokens do not expire, so the pages are a snapshot only
// with the option At. ScanPage uses the options of Scan.
func (c *Client) ScanPage(ctx context.Context, r Range, resume []byte, opts ...CallOption) (records []Record, token []byte, err error) {
	cc, err := c.scanConfig(r, opts)
	if err != nil {
		return nil, nil, err
	}
	if cc.NodePages {
		return c.nodePage(ctx, r, cc, resume)
	}
	sealer := c.newTokenSealer(r, cc)
	if token, err = sealer.open(resume); err != nil {
		return nil, nil, err
	}
	if r.Limit == 0 {
		records, token, err = c.nodePage(ctx, r, cc, token)
	} else {
		records, token, err = c.sizedPage(ctx, r, cc, token)
	}
	return records, sealer.seal(token), err
}

// nodePage returns a page as a node has cut it, with the token of that node.
func (c *Client) nodePage(ctx context.Context, r Range, cc *callConfig, resume []byte) ([]Record, []byte, error) {
	which := &kvv1.ScanRequest{ResumeToken: resume} // only a page that is not large is sure to fit into a batch
	if cc.PagesSnapshot != nil && cc.Snapshot == 0 {
		cc.Snapshot, which.TakeSnapshot = *cc.PagesSnapshot, len(resume) == 0
	}
	p := c.scanPage(ctx, r, cc, which)
	if which.TakeSnapshot {
		*cc.PagesSnapshot = uint64(p.snapshot)
	}
	return p.records, p.token, p.err
}

// sizedPage joins the pages of nodes until it has r.Limit records. It asks for one more, which shows whether there is a next page.
func (c *Client) sizedPage(ctx context.Context, r Range, cc *callConfig, token []byte) (records []Record, _ []byte, _ error) {
	ctx, cancel := c.withDeadline(ctx)
	defer cancel()
	if last, _, err := scantoken.Decode(token); err == nil {
		token = scantoken.Encode(last, 0) // the records of earlier pages do not count towards the limit
	}
	size := r.Limit
	r.Limit = max(size+1, size) // size may be the greatest integer
	for {
		page, next, err := c.nodePage(ctx, r, cc, token)
		if err != nil {
			return nil, nil, err
		}
		records, token = append(records, page...), next
		if len(records) > size {
			return records[:size:size], scantoken.Encode(records[size-1].Key, 0), nil
		}
		if len(token) == 0 {
			return records, nil, nil
		}
	}
}

// tokenSealer encrypts the tokens of nodes, which contain a key. Its secret is the random identifier of the cluster. All clients know that,
// so any process of an application can continue a scan, and their users do not.
type tokenSealer struct {
	aead cipher.AEAD
	// scan describes the range. A token opens only with the description that it was sealed with.
	scan []byte
}

func (c *Client) newTokenSealer(r Range, cc *callConfig) tokenSealer {
	key := sha256.Sum256([]byte("page tokens of " + c.view.Load().topology.ClusterID))
	block, _ := aes.NewCipher(key[:])              // the key has the right length
	aead, _ := cipher.NewGCMWithRandomNonce(block) // the block is one of AES
	return tokenSealer{aead, fmt.Appendf(nil, "%x %x %x %x %t", cc.Namespace, r.Prefix, r.Start, r.End, cc.Reverse)}
}

func (s tokenSealer) seal(token []byte) []byte {
	if len(token) == 0 {
		return nil
	}
	return base64.RawURLEncoding.AppendEncode(nil, s.aead.Seal(nil, nil, token, s.scan))
}

func (s tokenSealer) open(text []byte) ([]byte, error) {
	if len(text) == 0 {
		return nil, nil
	}
	token, err := base64.RawURLEncoding.AppendDecode(nil, text)
	if err == nil {
		token, err = s.aead.Open(nil, nil, token, s.scan)
	}
	if err != nil {
		return nil, invalid("resume_token", "the page token is damaged, or belongs to another range, direction, namespace or cluster: begin again at the first page")
	}
	return token, nil
}
