package process

// The container image and minimal systems have no file with the public authorities, and backups to S3 need them. These are used
// only then.
import _ "golang.org/x/crypto/x509roots/fallback"
