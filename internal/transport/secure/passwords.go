package secure

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/argon2"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// hashCost is what a hash by argon2id costs: memory in KiB, and how often the memory is passed over.
type hashCost struct{ memory, passes uint32 }

// presentCost is that of new hashes, and mostCost the greatest that a hash may have. With presentCost, a hash takes some
// 20 ms.
var (
	presentCost = hashCost{19 << 10, 2}
	mostCost    = hashCost{256 << 10, 16}
)

const (
	saltBytes = 16
	hashBytes = 32
	// hashFormat is the PHC string format, which other programs can read, too.
	hashFormat = "$argon2id$v=19$m=%d,t=%d,p=1$%s"
)

// HashPassword returns a hash of a password by argon2id, in the PHC string format.
func HashPassword(password string) string {
	salt := make([]byte, saltBytes)
	_, _ = rand.Read(salt) // it never fails
	key := argon2.IDKey([]byte(password), salt, presentCost.passes, presentCost.memory, 1, hashBytes)
	encode := base64.RawStdEncoding.EncodeToString
	return fmt.Sprintf(hashFormat, presentCost.memory, presentCost.passes, encode(salt)+"$"+encode(key))
}

// CheckPasswordHash returns an error unless a text is a hash that HashPassword could have returned, perhaps with another
// cost.
func CheckPasswordHash(hash string) error {
	_, _, _, err := parseHash(hash)
	return err
}

func parseHash(hash string) (cost hashCost, salt, key []byte, err error) {
	var rest string
	if _, err := fmt.Sscanf(hash, hashFormat, &cost.memory, &cost.passes, &rest); err != nil {
		return cost, nil, nil, fmt.Errorf("want a hash by argon2id such as $argon2id$v=19$m=19456,t=2,p=1$SALT$HASH")
	}
	if cost.memory < 8 || cost.passes < 1 || cost.memory > mostCost.memory || cost.passes > mostCost.passes {
		return cost, nil, nil, fmt.Errorf("the hash has m=%d and t=%d: want at most m=%d and t=%d", cost.memory, cost.passes, mostCost.memory, mostCost.passes)
	}
	first, second, _ := strings.Cut(rest, "$")
	salt, err = base64.RawStdEncoding.DecodeString(first)
	if err == nil {
		key, err = base64.RawStdEncoding.DecodeString(second)
	}
	if err != nil || len(salt) < 8 || len(key) < 16 {
		return cost, nil, nil, fmt.Errorf("the salt or the hash is cut short, or not in base64")
	}
	return cost, salt, key, nil
}

// matches reports whether a hash is that of a password.
func matches(password, hash string) bool {
	cost, salt, key, err := parseHash(hash)
	if err != nil {
		return false
	}
	got := argon2.IDKey([]byte(password), salt, cost.passes, cost.memory, 1, uint32(len(key)))
	return subtle.ConstantTimeCompare(got, key) == 1
}

// Bounds of Passwords.
const (
	// checkedAtOnce is how many passwords are checked at once, each of which takes memory and a processor.
	checkedAtOnce = 2
	// maxChecks bounds the checks that wait, for one host and for all.
	maxHostChecks, maxChecks = 64, 1024
	// maxLoginBytes bounds the name and the password together. Longer ones are wrong without a check.
	maxLoginBytes = 1 << 10
	// maxKnown bounds the passwords that need not be checked again, and maxFailedLogins the pairs of user and host for which wrong
	// ones are counted.
	maxKnown, maxFailedLogins = 4096, 4096
	// freeTries is how many wrong passwords cost no pause. The first pause is a second, and it doubles up to maxLoginBackoff.
	freeTries       = 5
	maxLoginBackoff = time.Minute
	// failedLoginTTL is how long wrong passwords are remembered.
	failedLoginTTL = 15 * time.Minute
)

// Passwords checks passwords. After a few wrong ones for a user from the same host, that user has to pause there, while
// others and other hosts are unaffected. Only one password of a host is checked at a time. A password that was right is
// remembered by a hash with a key that never leaves the process, so that it is checked by argon2id only once.
type Passwords struct {
	key   [sha256.Size]byte
	turns chan struct{} // has a token for each check under way
	mu    struct {
		sync.Mutex
		// known has the hash by argon2id of passwords that were right, by their quick hash.
		known   map[[sha256.Size]byte]string
		failed  map[userAt]failedLogins
		hosts   map[string]*hostChecks
		waiting int
	}
}

type userAt struct{ user, host string }

// failedLogins are the wrong passwords for a user from a host.
type failedLogins struct {
	count int
	last  time.Time
}

// until returns the time before which no other password is checked.
func (s failedLogins) until() time.Time {
	if s.count < freeTries {
		return time.Time{}
	}
	return s.last.Add(min(time.Second<<min(s.count-freeTries, 16), maxLoginBackoff))
}

// hostChecks are the checks for a host, of which one has the turn.
type hostChecks struct {
	turn  chan struct{}
	count int
}

// NewPasswords returns a Passwords.
func NewPasswords() *Passwords {
	p := &Passwords{turns: make(chan struct{}, checkedAtOnce)}
	_, _ = rand.Read(p.key[:]) // it never fails
	p.mu.known, p.mu.failed, p.mu.hosts = map[[sha256.Size]byte]string{}, map[userAt]failedLogins{}, map[string]*hostChecks{}
	return p
}

// ErrBadLogin is the error for a token or password that is wrong, has expired or was removed. It is the same for all of
// these, so that it does not tell which part is wrong.
func ErrBadLogin() error {
	return kverror.Errorf(codes.Unauthenticated, kverror.ReasonBadCredentials,
		"the token or password is not valid: it may be mistyped, expired, removed, or of another cluster; an operator can issue a new one with kvctl user token or kvctl user password")
}

// noPassword is the hash that is compared when there is none, so that it takes as long to find out.
var noPassword = sync.OnceValue(func() string { return HashPassword(rand.Text()) })

// Check returns an error unless a password is that of a user, given the hash of the user's password, or "" if the user has
// none or does not exist. address is where the client connects from.
func (p *Passwords) Check(ctx context.Context, address, user, password, hash string) error {
	host := HostIn(address)
	if len(user)+len(password) > maxLoginBytes {
		return ErrBadLogin()
	}
	quick := p.quick(user, password)
	if p.isKnown(quick, hash) {
		return nil
	}
	leave, err := p.enter(ctx, host)
	if err != nil {
		return err
	}
	defer leave()
	if p.isKnown(quick, hash) { // by a call that was before this one
		return nil
	}
	at := userAt{user, host}
	if err := p.paused(at); err != nil {
		return err
	}
	right := matches(password, cmp.Or(hash, noPassword())) && hash != ""
	p.note(at, quick, hash, right)
	if !right {
		return ErrBadLogin()
	}
	return nil
}

func (p *Passwords) quick(user, password string) (sum [sha256.Size]byte) {
	m := hmac.New(sha256.New, p.key[:])
	fmt.Fprintf(m, "%d:%s%s", len(user), user, password)
	m.Sum(sum[:0])
	return sum
}

func (p *Passwords) isKnown(quick [sha256.Size]byte, hash string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return hash != "" && p.mu.known[quick] == hash
}

// paused returns an error while no password of a user is checked for a host.
func (p *Passwords) paused(at userAt) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	left := time.Until(p.mu.failed[at].until())
	if left <= 0 {
		return nil
	}
	e := kverror.Errorf(codes.Unauthenticated, kverror.ReasonBadCredentials, "too many wrong passwords for this user from %s: try again in %s", at.host, left.Round(time.Second)+time.Second)
	e.RetryAfter = left
	return e
}

// note remembers the outcome of a check.
func (p *Passwords) note(at userAt, quick [sha256.Size]byte, hash string, right bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if right {
		delete(p.mu.failed, at)
		for old := range p.mu.known {
			if len(p.mu.known) < maxKnown {
				break
			}
			delete(p.mu.known, old)
		}
		p.mu.known[quick] = hash
		return
	}
	now := time.Now()
	s := p.mu.failed[at]
	if now.Sub(s.last) > failedLoginTTL {
		s.count = 0
	}
	if _, counted := p.mu.failed[at]; !counted && len(p.mu.failed) >= maxFailedLogins {
		p.evictFailedLogins(now)
	}
	p.mu.failed[at] = failedLogins{s.count + 1, now}
}

// evictFailedLogins makes room for another pair of user and host. If none is old, it forgets the one with the fewest wrong
// passwords.
// REQUIRES: p.mu is held.
func (p *Passwords) evictFailedLogins(now time.Time) {
	maps.DeleteFunc(p.mu.failed, func(_ userAt, s failedLogins) bool { return now.Sub(s.last) > failedLoginTTL })
	if len(p.mu.failed) < maxFailedLogins {
		return
	}
	var least userAt
	fewest := failedLogins{count: 1 << 30}
	for at, s := range p.mu.failed {
		if s.count < fewest.count || s.count == fewest.count && s.last.Before(fewest.last) {
			least, fewest = at, s
		}
	}
	delete(p.mu.failed, least)
}

// enter waits until a password of a host may be checked. The caller must call leave.
func (p *Passwords) enter(ctx context.Context, host string) (leave func(), _ error) {
	p.mu.Lock()
	h := p.mu.hosts[host]
	if h == nil {
		h = &hostChecks{turn: make(chan struct{}, 1)}
		p.mu.hosts[host] = h
	}
	full := h.count >= maxHostChecks || p.mu.waiting >= maxChecks
	if !full {
		h.count++
		p.mu.waiting++
	}
	p.mu.Unlock()
	if full {
		e := kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "too many passwords are being checked: try again")
		e.RetryAfter = time.Second
		return nil, e
	}
	held := 0
	leave = func() {
		if held > 1 {
			<-p.turns
		}
		if held > 0 {
			<-h.turn
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.waiting--
		if h.count--; h.count == 0 {
			delete(p.mu.hosts, host)
		}
	}
	for _, turn := range []chan struct{}{h.turn, p.turns} {
		select {
		case turn <- struct{}{}:
			held++
		case <-ctx.Done():
			leave()
			return nil, ctx.Err()
		}
	}
	return leave, nil
}
