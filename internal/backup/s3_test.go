package backup_test

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// The first answer to each request breaks off, whatever it has.
func TestBrokenAnswers(t *testing.T) {
	slow.Test(t)
	s3 := newFakeS3(t)
	seen := map[string]bool{}
	s3.breaks = func(r *http.Request) bool {
		s3.mu.Lock()
		defer s3.mu.Unlock()
		what := r.Method + r.URL.String()
		again := seen[what]
		seen[what] = true
		return !again && r.Method == http.MethodGet
	}
	r, s := openFor(t, s3.open(t))
	for range 3 {
		create(t, r, s)
		verify(t, r, "", len(s))
	}
	s3.breaks = func(r *http.Request) bool { return strings.Contains(r.URL.Path, "/objects/") }
	m, err := r.Backup(context.Background(), "")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.Verify(context.Background(), m, &backup.Progress{}); err == nil {
		t.Error("objects that never arrive were verified")
	}
}

// Buckets with Object Lock want a hash of each file, and delete no versions for a time.
func TestObjectLock(t *testing.T) {
	s3 := newFakeS3(t)
	s3.versions, s3.lock = true, true
	r, s := openFor(t, s3.open(t))
	first, _ := create(t, r, s)
	create(t, r, s)
	if err := r.Prune(context.Background(), 1, 0, time.Now()); err != nil {
		t.Error(err)
	}
	if _, err := r.Backup(context.Background(), first.ID); err == nil {
		t.Error("the deleted backup is there again")
	}
	verify(t, r, "", len(s))
}

// In a bucket with versions, deleted backups free their space. What somebody else deleted can be brought back.
func TestVersionsAreFreed(t *testing.T) {
	ctx, s3 := context.Background(), newFakeS3(t)
	s3.versions = true
	target := s3.open(t)
	r, s := openFor(t, target)
	m, _ := create(t, r, s)
	s3.put("kvasir/backups/"+m.ID+"x", "begins with the same characters")
	s3.mu.Lock()
	s3.add("kvasir/objects/accident", fakeVersion{content: []byte("content")})
	s3.add("kvasir/objects/accident", fakeVersion{deletion: true})
	s3.mu.Unlock()
	if _, err := r.Delete(ctx, []string{m.ID}, time.Now().Add(48*time.Hour)); err != nil {
		t.Fatal(err)
	}
	want := []string{"kvasir/backups/" + m.ID + "x", "kvasir/kvasir-backups.json", "kvasir/objects/accident"}
	if got := s3.keys(true); !slices.Equal(got, want) {
		t.Errorf("versions of %v are left, want %v", got, want)
	}
}

// A rule of the bucket that archives files does not stop backups, and later ones do not depend on archived files.
func TestArchivedFiles(t *testing.T) {
	ctx := context.Background()
	for _, class := range []string{"GLACIER", "DEEP_ARCHIVE", "INTELLIGENT_TIERING"} {
		for _, dir := range []string{"kvasir/backups/", "kvasir/objects/", "kvasir/"} {
			t.Run(class+" "+path.Base(dir), func(t *testing.T) {
				s3 := newFakeS3(t)
				r, s := openFor(t, s3.open(t))
				first, _ := create(t, r, s)
				s3.mu.Lock()
				for key, versions := range s3.mu.files {
					if strings.HasPrefix(key, dir) && key != "kvasir/kvasir-backups.json" {
						versions[0].class = class
					}
				}
				s3.mu.Unlock()
				s.put(rand.New(rand.NewPCG(1, 1)), "new", 1000)
				create(t, r, s)
				verify(t, r, "", len(s))
				if _, err := r.Backup(ctx, first.ID); dir != "kvasir/objects/" && (err == nil || !strings.Contains(err.Error(), "has archived it")) {
					t.Errorf("the archived backup: %v", err)
				}
			})
		}
	}
}

// A bucket may be in another region than the settings say, and the address of a store may have a path.
func TestRegionsAndPaths(t *testing.T) {
	for _, tc := range []struct {
		region, setting, path string
		redirects             bool
	}{
		{"eu-central-1", "us-east-1", "", true},
		{"eu-central-1", "us-east-1", "", false},
		{"eu-central-1", "", "", false},
		{"us-east-1", "us-east-1", "/storage/v1/s3", false},
		{"eu-central-1", "us-east-1", "/a b/ö+", false},
	} {
		t.Run(fmt.Sprintf("%+v", tc), func(t *testing.T) {
			s3 := newFakeS3(t)
			s3.region, s3.redirects, s3.path = tc.region, tc.redirects, tc.path
			r, s := openFor(t, s3.open(t, "AWS_REGION="+tc.setting))
			create(t, r, s)
			verify(t, r, "", len(s))
		})
	}
}

// A store may have a certificate of an authority that only AWS_CA_BUNDLE names.
func TestOwnAuthority(t *testing.T) {
	s3 := newFakeS3(t)
	server := httptest.NewTLSServer(s3)
	t.Cleanup(server.Close)
	bundle := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("AWS_CA_BUNDLE", bundle)
	r, s := openFor(t, s3.open(t, "AWS_ENDPOINT_URL="+server.URL))
	create(t, r, s)
}

// fakeAWS answers like the services that give credentials: those of an instance, of a container, and for assumed roles.
func fakeAWS(t *testing.T) (address string) {
	until := time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
	document := func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(map[string]string{"Code": "Success", "AccessKeyId": "role", "SecretAccessKey": "secret", "Token": "token", "Expiration": until})
	}
	mux := http.NewServeMux()
	mux.HandleFunc("PUT /latest/api/token", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Aws-Ec2-Metadata-Token-Ttl-Seconds", "21600")
		fmt.Fprint(w, "session")
	})
	mux.HandleFunc("GET /latest/meta-data/iam/security-credentials/{$}", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "backups") })
	mux.HandleFunc("GET /latest/meta-data/iam/security-credentials/backups", document)
	mux.HandleFunc("GET /container", document)
	mux.HandleFunc("POST /{$}", func(w http.ResponseWriter, r *http.Request) {
		action := r.FormValue("Action")
		fmt.Fprintf(w, "<%[1]sResponse><%[1]sResult><Credentials><AccessKeyId>role</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>token</SessionToken>"+
			"<Expiration>%[2]s</Expiration></Credentials></%[1]sResult></%[1]sResponse>", action, until)
	})
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.URL
}

const (
	noKeys     = "AWS_ACCESS_KEY_ID="
	noSecret   = "AWS_SECRET_ACCESS_KEY="
	noEndpoint = "AWS_ENDPOINT_URL="
)

// Credentials come from where "aws s3" finds them.
func TestCredentials(t *testing.T) {
	services := fakeAWS(t)
	s3 := newFakeS3(t)
	s3.mu.keys["file"], s3.mu.keys["role"] = "secret", "secret token"
	dir := t.TempDir()
	write := func(name, content string) string {
		t.Helper()
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	const keys = "aws_access_key_id = file\naws_secret_access_key = secret\n"
	for name, variables := range map[string][]string{
		"a file":         {"AWS_SHARED_CREDENTIALS_FILE=" + write("default", "[default]\n"+keys)},
		"a profile":      {"AWS_PROFILE=backups", "AWS_SHARED_CREDENTIALS_FILE=" + write("profile", "[backups]\n"+keys)},
		"a role":         {"AWS_PROFILE=backups", "AWS_CONFIG_FILE=" + write("role", "[profile backups]\nrole_arn = arn:aws:iam::1:role/backups\nsource_profile = people\n[profile people]\n"+keys), "AWS_ENDPOINT_URL_STS=" + services},
		"a token's role": {"AWS_WEB_IDENTITY_TOKEN_FILE=" + write("token", "token"), "AWS_ROLE_ARN=arn:aws:iam::1:role/backups", "AWS_ENDPOINT_URL_STS=" + services},
		"an instance":    {"AWS_EC2_METADATA_DISABLED=false", "AWS_EC2_METADATA_SERVICE_ENDPOINT=" + services},
		"a container":    {"AWS_CONTAINER_CREDENTIALS_FULL_URI=" + services + "/container"},
		"a program":      {"AWS_PROFILE=backups", "AWS_CONFIG_FILE=" + write("program", "[profile backups]\ncredential_process = echo '{\"Version\":1,\"AccessKeyId\":\"file\",\"SecretAccessKey\":\"secret\"}'\n")},
	} {
		t.Run(name, func(t *testing.T) {
			for _, v := range variables {
				name, value, _ := strings.Cut(v, "=")
				t.Setenv(name, value)
			}
			r, s := openFor(t, s3.open(t, noKeys, noSecret))
			create(t, r, s)
		})
	}
	t.Run("an address in a profile", func(t *testing.T) {
		t.Setenv("AWS_PROFILE", "backups")
		for _, settings := range []string{"endpoint_url = " + s3.url, "services = here\n[services here]\ns3 =\n  endpoint_url = " + s3.url} {
			t.Setenv("AWS_CONFIG_FILE", write("address", "[profile backups]\n"+keys+"region = us-east-1\n"+settings+"\n"))
			openFor(t, s3.open(t, noKeys, noSecret, noEndpoint, "AWS_REGION="))
		}
	})
	t.Run("keys beside a missing profile", func(t *testing.T) {
		t.Setenv("AWS_PROFILE", "missing")
		openFor(t, s3.open(t))
	})
	t.Run("none", func(t *testing.T) {
		for _, variables := range [][]string{{noKeys, noSecret}, {noSecret}} {
			env := map[string]string{"AWS_ENDPOINT_URL": s3.url, "AWS_ACCESS_KEY_ID": "id"}
			for _, v := range variables {
				env[strings.TrimSuffix(v, "=")] = ""
			}
			if _, err := backup.OpenTarget("s3://backups", func(name string) string { return env[name] }); err == nil || !strings.Contains(err.Error(), "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY") {
				t.Errorf("without %v: %v", variables, err)
			}
		}
	})
}

// Credentials expire during a long backup. Those that somebody has put into the file by then are used.
func TestExpiredCredentials(t *testing.T) {
	slow.Test(t)
	s3, file := newFakeS3(t), filepath.Join(t.TempDir(), "credentials")
	login := func(token string) {
		t.Helper()
		if err := os.WriteFile(file, []byte("[default]\naws_access_key_id = id\naws_secret_access_key = secret\naws_session_token = "+token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		s3.mu.Lock()
		defer s3.mu.Unlock()
		s3.mu.keys["id"] = "secret " + token
	}
	login("first")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	r, s := openFor(t, s3.open(t, noKeys, noSecret))
	login("second")
	create(t, r, s)
	s3.mu.Lock()
	s3.mu.keys["id"] = "secret third"
	s3.mu.Unlock()
	if _, err := r.Backup(context.Background(), ""); err == nil || !strings.Contains(err.Error(), "have expired: log in again") {
		t.Errorf("with expired credentials: %v", err)
	}
}
