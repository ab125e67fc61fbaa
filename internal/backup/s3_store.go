package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"github.com/minio/minio-go/v7/pkg/signer"

	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// s3Store is how a program reaches an S3-compatible store. It takes the address, the region and the credentials from where the
// program "aws s3" does: environment variables, the files in ~/.aws, and roles.
type s3Store struct {
	address     *url.URL
	region      string
	credentials *awsCredentials
	transport   http.RoundTripper
}

// findTimeout limits how long a program looks for credentials, which may take requests to other services.
const findTimeout = 30 * time.Second

// findS3Store returns an error if there are no credentials.
func findS3Store(bucket string, getenv func(string) string) (*s3Store, error) {
	ctx, cancel := context.WithTimeout(context.Background(), findTimeout)
	defer cancel()
	cfg, err := loadAWS(ctx, getenv)
	if err != nil {
		return nil, fmt.Errorf("cannot read the settings for s3://%s: %w", bucket, err)
	}
	address := cmp.Or(getenv("AWS_ENDPOINT_URL_S3"), getenv("AWS_ENDPOINT_URL"), endpointOf(ctx, &cfg), "https://s3.amazonaws.com")
	u, err := url.Parse(address)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, fmt.Errorf("AWS_ENDPOINT_URL is %q: want http:// or https:// and a host", parse.HidePasswords(address))
	}
	s := &s3Store{address: u, region: cfg.Region, credentials: &awsCredentials{getenv: getenv}}
	s.credentials.mu.provider = cfg.Credentials
	if _, err := cfg.Credentials.Retrieve(ctx); err != nil {
		return nil, fmt.Errorf("there are no credentials for s3://%s: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, and AWS_ENDPOINT_URL if the store is not Amazon's (%w)", bucket, err)
	}
	transport, err := minio.DefaultTransport(u.Scheme == "https")
	if err != nil {
		return nil, err
	}
	if c, ok := cfg.HTTPClient.(*awshttp.BuildableClient); ok && transport.TLSClientConfig != nil {
		if t := c.GetTransport().TLSClientConfig; t != nil && t.RootCAs != nil {
			transport.TLSClientConfig.RootCAs = t.RootCAs // those of AWS_CA_BUNDLE
		}
	}
	s.transport = transport
	if path := strings.Trim(u.Path, "/"); path != "" {
		s.transport = &underPath{"/" + path, s.credentials, transport}
	}
	return s, nil
}

// loadAWS returns the settings of the environment, and what it leaves open from the files and services that Amazon's library
// knows.
func loadAWS(ctx context.Context, getenv func(string) string) (aws.Config, error) {
	region := cmp.Or(getenv("AWS_REGION"), getenv("AWS_DEFAULT_REGION"))
	keys := aws.Credentials{AccessKeyID: getenv("AWS_ACCESS_KEY_ID"), SecretAccessKey: getenv("AWS_SECRET_ACCESS_KEY"), SessionToken: getenv("AWS_SESSION_TOKEN")}
	if !keys.HasKeys() {
		if keys.AccessKeyID != "" || keys.SecretAccessKey != "" {
			return aws.Config{}, errors.New("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or none of them")
		}
		return config.LoadDefaultConfig(ctx, config.WithRegion(region))
	}
	provider := aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) { return keys, nil })
	cfg, err := config.LoadDefaultConfig(ctx, config.WithRegion(region), config.WithCredentialsProvider(provider))
	if err != nil { // damaged files, or no such profile, matter only to programs that need them
		return aws.Config{Region: region, Credentials: provider}, nil
	}
	return cfg, nil
}

// endpointOf returns the address that the files name, or "". One for S3 alone comes before one for all services.
func endpointOf(ctx context.Context, cfg *aws.Config) string {
	for _, source := range cfg.ConfigSources {
		s, ok := source.(config.SharedConfig)
		if !ok {
			continue
		}
		if address, found, err := s.GetServiceBaseEndpoint(ctx, "S3"); found && err == nil {
			return address
		}
	}
	return aws.ToString(cfg.BaseEndpoint)
}

func (s *s3Store) client(region string) (*minio.Core, error) {
	options := &minio.Options{
		Creds: credentials.New(s.credentials), Secure: s.address.Scheme == "https", Transport: s.transport, Region: region, MaxRetries: 5,
	}
	if _, ok := s.transport.(*underPath); ok {
		options.BucketLookup = minio.BucketLookupPath
	}
	return minio.NewCore(s.address.Host, options)
}

var errNoCredentials = errors.New("no credentials were found")

// awsCredentials gives the library for S3 what the one of Amazon found, because only that one knows all places for credentials.
type awsCredentials struct {
	getenv func(string) string
	mu     struct {
		sync.Mutex
		provider aws.CredentialsProvider
	}
}

// IsExpired has the library ask before each request. The provider keeps credentials as long as they are valid.
func (c *awsCredentials) IsExpired() bool { return true }

// Retrieve is part of the library's interface.
func (c *awsCredentials) Retrieve() (credentials.Value, error) { return c.RetrieveWithCredContext(nil) }

// RetrieveWithCredContext returns the credentials for one request.
func (c *awsCredentials) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	ctx, cancel := context.WithTimeout(context.Background(), findTimeout)
	defer cancel()
	if cc != nil && cc.Context != nil {
		ctx = cc.Context
	}
	c.mu.Lock()
	provider := c.mu.provider
	c.mu.Unlock()
	v, err := provider.Retrieve(ctx)
	if err != nil {
		return credentials.Value{}, fmt.Errorf("%w: %w", errNoCredentials, err)
	}
	return credentials.Value{AccessKeyID: v.AccessKeyID, SecretAccessKey: v.SecretAccessKey, SessionToken: v.SessionToken, SignerType: credentials.SignatureV4}, nil
}

// renew looks for credentials again, and reports whether there are others.
func (c *awsCredentials) renew(ctx context.Context) (bool, error) {
	before, err := c.Retrieve()
	if err != nil {
		return false, err
	}
	cfg, err := loadAWS(ctx, c.getenv)
	if err != nil {
		return false, err
	}
	c.mu.Lock()
	c.mu.provider = cfg.Credentials
	c.mu.Unlock()
	now, err := c.Retrieve()
	return now != before, err
}

// underPath sends requests to a store whose address has a path. The library takes no such address, so the path is added to its
// requests; and because signatures cover the path, they are signed again.
type underPath struct {
	path        string
	credentials *awsCredentials
	next        http.RoundTripper
}

func (t *underPath) RoundTrip(r *http.Request) (*http.Response, error) {
	value, err := t.credentials.RetrieveWithCredContext(&credentials.CredContext{Context: r.Context()})
	if err != nil {
		return nil, err
	}
	// Credential=ID/DATE/REGION/s3/aws4_request, SignedHeaders=...
	scope, _, _ := strings.Cut(r.Header.Get("Authorization"), ",")
	fields := strings.Split(scope, "/")
	if len(fields) < 5 {
		return nil, errors.New("the request is not signed")
	}
	r = r.Clone(r.Context())
	r.URL.RawPath = s3utils.EncodePath(t.path) + r.URL.EscapedPath()
	r.URL.Path = t.path + r.URL.Path
	return t.next.RoundTrip(signer.SignV4(*r, value.AccessKeyID, value.SecretAccessKey, value.SessionToken, fields[len(fields)-3]))
}
