package main

import (
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/alexedwards/scs/redisstore"
	"github.com/bsm/redislock"
	"github.com/go-redis/redis_rate/v10"
	"github.com/go-redsync/redsync/v4"
	syncpool "github.com/go-redsync/redsync/v4/redis"
	syncgoredis "github.com/go-redsync/redsync/v4/redis/goredis/v9"
	syncredigo "github.com/go-redsync/redsync/v4/redis/redigo"
	redigo "github.com/gomodule/redigo/redis"
	goredis "github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/throttled/throttled/v2"
	"github.com/throttled/throttled/v2/store/redigostore"
	"github.com/ulule/limiter/v3"
	limiterstore "github.com/ulule/limiter/v3/drivers/store/redis"
)

// TestGoRedisLibraries uses locks, rate limits and sessions that need scripts or MULTI. make test-redis runs it.
func TestGoRedisLibraries(t *testing.T) {
	address, ctx := os.Getenv("KVASIR_REDIS_ADDRESS"), t.Context()
	if address == "" {
		t.Skip("make test-redis runs it")
	}
	r := goredis.NewClient(&goredis.Options{Addr: address, DB: 1})
	defer r.Close()
	pool := &redigo.Pool{Dial: func() (redigo.Conn, error) { return redigo.Dial("tcp", address, redigo.DialDatabase(1)) }}
	defer pool.Close()

	for name, p := range map[string]syncpool.Pool{"redsync-goredis": syncgoredis.NewPool(r), "redsync-redigo": syncredigo.NewPool(pool)} {
		mine, other := redsync.New(p).NewMutex(name), redsync.New(p).NewMutex(name)
		if err := mine.Lock(); err != nil || other.TryLock() == nil {
			t.Errorf("%s has no holder, or two: %v", name, err)
		}
		extended, _ := mine.Extend()
		if released, err := mine.Unlock(); !extended || !released || other.TryLock() != nil {
			t.Errorf("%s: extended %t, released %t: %v", name, extended, released, err)
		}
	}

	lock, err := redislock.Obtain(ctx, r, "redislock", time.Minute, nil)
	if err != nil {
		t.Fatalf("redislock: %v", err)
	}
	if _, err := redislock.Obtain(ctx, r, "redislock", time.Minute, nil); !errors.Is(err, redislock.ErrNotObtained) {
		t.Errorf("redislock for a second holder: %v", err)
	}
	if err := errors.Join(lock.Refresh(ctx, time.Hour, nil), lock.Release(ctx)); err != nil || r.Exists(ctx, "redislock").Val() != 0 {
		t.Errorf("redislock is not released: %v", err)
	}

	ulule, err1 := limiterstore.NewStore(r)
	store, err2 := redigostore.NewCtx(pool, "throttled:", 1)
	gcra, err3 := throttled.NewGCRARateLimiterCtx(store, throttled.RateQuota{MaxRate: throttled.PerHour(1), MaxBurst: 1})
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
	for name, allows := range map[string]func() (bool, error){ // two requests an hour
		"ulule/limiter": func() (bool, error) {
			state, err := ulule.Get(ctx, "ann", limiter.Rate{Period: time.Hour, Limit: 2})
			return !state.Reached, err
		},
		"redis_rate": func() (bool, error) {
			result, err := redis_rate.NewLimiter(r).Allow(ctx, "ann", redis_rate.PerHour(2))
			return err == nil && result.Allowed == 1, err
		},
		"throttled": func() (bool, error) {
			limited, _, err := gcra.RateLimitCtx(ctx, "ann", 1)
			return !limited, err
		},
	} {
		var got []bool
		for range 3 {
			allowed, err := allows()
			if got = append(got, allowed); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		if !slices.Equal(got, []bool{true, true, false}) {
			t.Errorf("%s allows %v", name, got)
		}
	}

	sessions := redisstore.New(pool)
	err = sessions.Commit("token", []byte("session"), time.Now().Add(time.Hour))
	if found, _, _ := sessions.Find("token"); err != nil || string(found) != "session" || r.TTL(ctx, "scs:session:token").Val() <= 0 {
		t.Errorf("scs finds %q: %v", found, err)
	}
}

// TestGoRedisCache uses rueidis with its defaults, which keep values in a cache of the client.
func TestGoRedisCache(t *testing.T) {
	address, ctx := os.Getenv("KVASIR_REDIS_DATABASE_0"), t.Context()
	if address == "" {
		t.Skip("make test-redis runs it")
	}
	writer := goredis.NewFailoverClient(&goredis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: []string{address}})
	defer writer.Close()
	c, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{address}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, value := range []string{"old", "new"} {
		if err := writer.Set(ctx, "rueidis", value, 0).Err(); err != nil {
			t.Fatal(err)
		}
		for end := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
			result := c.DoCache(ctx, c.B().Get().Key("rueidis").Cache(), time.Hour)
			if got, err := result.ToString(); got == value && result.IsCacheHit() {
				break
			} else if time.Now().After(end) {
				t.Fatalf("the cache has %q, want %q: %v", got, value, err)
			}
		}
	}
}
