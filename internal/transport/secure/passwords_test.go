package secure_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Wrong passwords are slowed down for the user and the host that they are for, and for nobody else.
func TestWrongPasswordsAreSlowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const right = "correct horse"
		hash := secure.HashPassword(right)
		p := secure.NewPasswords()
		check := func(address, user, password, hash string) error {
			return p.Check(t.Context(), address, user, password, hash)
		}
		var wrong, slowed int
		for i := range 1000 {
			err := check("10.0.0.1:1", "alice", fmt.Sprint(i), hash)
			switch e := kverror.AsError(err); {
			case err == nil || e.Reason != kverror.ReasonBadCredentials:
				t.Fatalf("a wrong password: %v", err)
			case e.RetryAfter > 0:
				slowed++
			default:
				wrong++
			}
		}
		if wrong > 10 || slowed < 990 {
			t.Errorf("%d of 1000 wrong passwords were checked", wrong)
		}
		if err := check("10.0.0.1:2", "alice", right, hash); err == nil {
			t.Error("the pause ends with the right password")
		}
		if err := check("10.0.0.2:1", "alice", right, hash); err != nil {
			t.Errorf("alice from another host: %v", err)
		}
		if err := check("10.0.0.1:3", "bob", right, hash); err != nil {
			t.Errorf("bob from the same host: %v", err)
		}
		// A user who does not exist has the same answers.
		known, unknown := check("10.0.0.3:1", "alice", "x", hash), check("10.0.0.3:1", "nobody", "x", "")
		if known.Error() != unknown.Error() {
			t.Errorf("the errors differ: %q, %q", known, unknown)
		}
		if err := check("10.0.0.3:1", strings.Repeat("x", 1<<20), "x", ""); kverror.AsError(err).Reason != kverror.ReasonBadCredentials || len(err.Error()) > 1000 {
			t.Errorf("a name of 1 MiB: %.1000s", err)
		}
		time.Sleep(2 * time.Minute)
		if err := check("10.0.0.1:4", "alice", right, hash); err != nil {
			t.Errorf("after the pause: %v", err)
		}
		if err := check("10.0.0.1:4", "alice", right, secure.HashPassword("another")); err == nil {
			t.Error("a password counts after it was replaced")
		}
	})
}

// A password that was right is not hashed again, so that further connections cost little.
func TestPasswordIsRemembered(t *testing.T) {
	hash, p := secure.HashPassword("secret"), secure.NewPasswords()
	if err := p.Check(t.Context(), "10.0.0.1:1", "app", "secret", hash); err != nil {
		t.Fatal(err)
	}
	p.Occupy() // nothing is hashed from here on
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := p.Check(ctx, "10.0.0.2:1", "app", "secret", hash); err != nil {
		t.Error(err)
	}
	if err := p.Check(ctx, "10.0.0.2:1", "app", "other", hash); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("another password: %v", err)
	}
}

func TestPasswordHashes(t *testing.T) {
	good := secure.HashPassword("x")
	if err := secure.CheckPasswordHash(good); err != nil {
		t.Error(err)
	}
	for _, bad := range []string{
		"", "x", "set", good[:len(good)-30], strings.Replace(good, "argon2id", "argon2i", 1),
		strings.Replace(good, "m=19456", "m=99999999", 1), strings.Replace(good, "t=2", "t=0", 1), good + "!",
	} {
		if secure.CheckPasswordHash(bad) == nil {
			t.Errorf("%q passes as a hash", bad)
		}
	}
}
