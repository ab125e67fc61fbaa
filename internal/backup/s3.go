package backup

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
)

// bucket is a target in an S3-compatible store.
type bucket struct {
	store        *s3Store
	name, prefix string
	// client is replaced when the store names another region.
	client atomic.Pointer[regionalClient]
	// versioned says whether the store keeps what was deleted. It is nil until something is deleted.
	versioned atomic.Pointer[bool]
}

// regionalClient sends requests to one region, or to the one that it finds out if that is "".
type regionalClient struct {
	*minio.Core
	region string
}

// openS3 opens BUCKET/PREFIX.
func openS3(at string, getenv func(string) string) (Target, error) {
	name, prefix, _ := strings.Cut(at, "/")
	if name == "" {
		return nil, fmt.Errorf("s3://%s has no bucket: want s3://BUCKET/PREFIX", at)
	}
	store, err := findS3Store(name, getenv)
	if err != nil {
		return nil, err
	}
	if prefix = strings.Trim(prefix, "/"); prefix != "" {
		prefix += "/"
	}
	b := &bucket{store: store, name: name, prefix: prefix}
	return b, b.connect(store.region)
}

func (b *bucket) connect(region string) error {
	client, err := b.store.client(region)
	if err == nil {
		b.client.Store(&regionalClient{client, region})
	}
	return err
}

func (b *bucket) String() string { return "s3://" + strings.TrimSuffix(b.name+"/"+b.prefix, "/") }

// A request is made up to maxAttempts times. initialBackoff is the pause after the first one, and doubles.
const (
	maxAttempts    = 6
	initialBackoff = 100 * time.Millisecond
)

// do makes a request. The library repeats those that the store did not answer. do also repeats a request if the answer broke
// off, if the store says that the bucket is in another region, and once the credentials have expired: a program that runs
// for months finds new ones in the files that it read them from.
func (b *bucket) do(ctx context.Context, request func(*minio.Core) error) error {
	pause := initialBackoff
	for attempt := 1; ; attempt++ {
		client := b.client.Load()
		err := request(client.Core)
		if err == nil || ctx.Err() != nil || attempt == maxAttempts {
			return err
		}
		var refusal minio.ErrorResponse
		var unreachable *url.Error
		switch {
		case errors.As(err, &refusal) && refusal.Region != "" && refusal.Region != client.region:
			if err := b.connect(refusal.Region); err != nil {
				return err
			}
		case strings.HasPrefix(refusal.Code, "ExpiredToken"):
			if renewed, failed := b.store.credentials.renew(ctx); failed != nil || !renewed {
				return fmt.Errorf("%w The credentials have expired: log in again, or use a role, whose credentials are renewed", err)
			}
		case refusal.Code != "" || errors.As(err, &unreachable) || errors.Is(err, errNoCredentials):
			return err
		default: // the answer broke off
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(pause):
			}
			pause *= 2
		}
	}
}

// Put sends both hashes of the content. Buckets with Object Lock refuse files without MD5, and with SHA-256 the content need not
// be sent in signed chunks, which some stores do not understand.
func (b *bucket) Put(ctx context.Context, name string, content []byte) error {
	sum, sha := md5.Sum(content), sha256.Sum256(content)
	return b.do(ctx, func(c *minio.Core) error {
		_, err := c.PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(content), int64(len(content)),
			base64.StdEncoding.EncodeToString(sum[:]), hex.EncodeToString(sha[:]), minio.PutObjectOptions{DisableContentSha256: true})
		return err
	})
}

func (b *bucket) Get(ctx context.Context, name string) (content []byte, _ error) {
	err := b.do(ctx, func(c *minio.Core) error {
		body, _, _, err := c.GetObject(ctx, b.name, b.prefix+name, minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		defer body.Close()
		content, err = io.ReadAll(body)
		return err
	})
	switch minio.ToErrorResponse(err).Code {
	case minio.NoSuchKey:
		return nil, ErrNoFile
	case "InvalidObjectState":
		return nil, errArchived
	}
	return content, err
}

func (b *bucket) List(ctx context.Context, prefix string) (out []File, _ error) {
	err := b.do(ctx, func(c *minio.Core) error {
		out = nil
		return b.each(ctx, c, minio.ListObjectsOptions{Prefix: b.prefix + prefix}, func(o minio.ObjectInfo) error {
			archived := o.StorageClass == "GLACIER" || o.StorageClass == "DEEP_ARCHIVE"
			out = append(out, File{Name: strings.TrimPrefix(o.Key, b.prefix), Size: o.Size, Modified: o.LastModified, Archived: archived})
			return nil
		})
	})
	return out, err
}

func (b *bucket) each(ctx context.Context, c *minio.Core, options minio.ListObjectsOptions, use func(minio.ObjectInfo) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the listing if use returns an error
	options.Recursive = true
	for o := range c.Client.ListObjects(ctx, b.name, options) {
		if o.Err != nil {
			return o.Err
		}
		if err := use(o); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// Delete deletes a file with all its versions: in a bucket with versions, a deletion alone only hides the file, and frees no
// space. The versions of files that somebody else has deleted remain, because versions protect from just that.
func (b *bucket) Delete(ctx context.Context, name string) error {
	err := b.do(ctx, func(c *minio.Core) error {
		return c.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{})
	})
	if err != nil {
		return err
	}
	versioned, err := b.keepsVersions(ctx)
	if err != nil || !versioned {
		return err
	}
	err = b.do(ctx, func(c *minio.Core) error { return b.deleteVersions(ctx, c, b.prefix+name) })
	if minio.ToErrorResponse(err).Code != "" {
		return nil // it may not list versions; the file is hidden, and a rule of the bucket has to free the space
	}
	return err
}

func (b *bucket) keepsVersions(ctx context.Context) (bool, error) {
	if known := b.versioned.Load(); known != nil {
		return *known, nil
	}
	versioned := false
	err := b.do(ctx, func(c *minio.Core) error {
		v, err := c.GetBucketVersioning(ctx, b.name)
		versioned = v.Status != ""
		return err
	})
	switch minio.ToErrorResponse(err).Code {
	case "":
		if err != nil {
			return false, err
		}
	case minio.AccessDenied:
		versioned = true // perhaps: it may still delete them
	default:
		versioned = false // the store does not know the question
	}
	b.versioned.Store(&versioned)
	return versioned, nil
}

// errRewritten ends deleteVersions.
var errRewritten = errors.New("the file was written again")

// deleteVersions deletes the versions of a deleted file, and last the delete marker that hides them. If the store refuses to delete one,
// as Object Lock does for a time, the marker remains: without it the file would be there again.
func (b *bucket) deleteVersions(ctx context.Context, c *minio.Core, key string) error {
	var marks []string
	newest, locked := true, false
	remove := func(version string) error {
		err := c.RemoveObject(ctx, b.name, key, minio.RemoveObjectOptions{VersionID: version})
		if minio.ToErrorResponse(err).Code != "" {
			locked = true
			return nil
		}
		return err
	}
	err := b.each(ctx, c, minio.ListObjectsOptions{Prefix: key, WithVersions: true}, func(o minio.ObjectInfo) error {
		switch {
		case o.Key != key: // it begins with the same characters
			return nil
		case newest && !o.IsDeleteMarker:
			return errRewritten
		case o.IsDeleteMarker:
			marks = append(marks, o.VersionID)
		default:
			if err := remove(o.VersionID); err != nil {
				return err
			}
		}
		newest = false
		return nil
	})
	if errors.Is(err, errRewritten) {
		return nil
	}
	for _, mark := range marks {
		if err == nil && !locked {
			err = remove(mark)
		}
	}
	return err
}
