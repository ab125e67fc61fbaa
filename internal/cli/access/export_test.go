package access

// What the tests in package access_test use.
type CertificateDoc = certificateDoc
type NewTokenDoc = newTokenDoc
