package process

import (
	"crypto/x509"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// Where no file has the public authorities, as in the container image, the programs still trust those of the large S3 stores.
func TestPublicAuthoritiesWithoutFiles(t *testing.T) {
	if os.Getenv("KVASIR_NO_ROOTS") == "" {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = []string{"KVASIR_NO_ROOTS=1", "SSL_CERT_FILE=" + t.TempDir() + "/none", "SSL_CERT_DIR=" + t.TempDir()}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	trusted := map[string]bool{}
	for root := range bundle.Roots() {
		certificate, err := x509.ParseCertificate(root.Certificate)
		if err == nil {
			_, err = certificate.Verify(x509.VerifyOptions{CurrentTime: certificate.NotBefore})
			trusted[certificate.Subject.CommonName] = err == nil
		}
	}
	for _, name := range []string{"Amazon Root CA 1", "GTS Root R1", "ISRG Root X1"} {
		if !trusted[name] {
			t.Errorf("%s is not trusted", name)
		}
	}
}
