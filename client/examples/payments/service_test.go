package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/client/kvasirtest"
	"github.com/kvasirdb/kvasir/client/table"
)

// start returns a service on a Kvasir of its own, in which zoe has some money and the shop has none.
func start(t *testing.T, cents int64) (*Service, *kvasirtest.Clock) {
	t.Parallel()
	db, clock := kvasirtest.New(t, client.WithNamespace(namespace))
	s, err := Open(t.Context(), db, clock.Now)
	want(t, err, nil)
	want(t, s.CreateAccount(t.Context(), Account{"zoe", "zoe@example.com"}), nil)
	want(t, s.CreateAccount(t.Context(), Account{"shop", "shop@example.com"}), nil)
	want(t, s.Pay(t.Context(), Payment{ID: "salary", From: bank, To: "zoe", Cents: cents}), nil)
	return s, clock
}

func want(t *testing.T, err, wanted error) {
	t.Helper()
	if !errors.Is(err, wanted) {
		t.Fatalf("the error is %v, want %v", err, wanted)
	}
}

func wantBalance(t *testing.T, s *Service, account string, wanted int64) {
	t.Helper()
	if cents, err := s.Balance(t.Context(), account); err != nil || cents != wanted {
		t.Fatalf("%s has %d cents, want %d: %v", account, cents, wanted, err)
	}
}

// successes runs 16 calls at once, and returns how many of them were not refused.
func successes(t *testing.T, refusal error, call func(id string) error) int32 {
	var count atomic.Int32
	var calls sync.WaitGroup
	for i := range 16 {
		calls.Go(func() {
			if err := call(fmt.Sprint(i)); err == nil {
				count.Add(1)
			} else if !errors.Is(err, refusal) {
				t.Error(err)
			}
		})
	}
	calls.Wait()
	return count.Load()
}

func TestNoOverdraft(t *testing.T) {
	s, _ := start(t, 100)
	pay := func(id string) error { return s.Pay(t.Context(), Payment{ID: id, From: "zoe", To: "shop", Cents: 30}) }
	if paid := successes(t, errTooLittleMoney, pay); paid != 3 {
		t.Errorf("%d payments have succeeded", paid)
	}
	want(t, s.Pay(t.Context(), Payment{ID: "salary", From: bank, To: "zoe", Cents: 100}), table.ErrExists)
	wantBalance(t, s, "zoe", 10)
	wantBalance(t, s, "shop", 90)
}

func TestHoldsHaveALimit(t *testing.T) {
	s, _ := start(t, 10*maxHeldCents)
	place := func(id string) error { return s.PlaceHold(t.Context(), Hold{"zoe", id, maxHeldCents / 4}) }
	if placed := successes(t, errTooMuchHeld, place); placed != 4 {
		t.Errorf("%d holds were placed", placed)
	}
}

func TestHoldsExpire(t *testing.T) {
	s, clock := start(t, 100)
	ctx := t.Context()
	want(t, s.ReleaseExpired(ctx, client.UntilNow()), nil)
	want(t, s.PlaceHold(ctx, Hold{"zoe", "hotel", 50}), nil)
	want(t, s.PlaceHold(ctx, Hold{"zoe", "taxi", 20}), nil)
	want(t, s.AddNote(ctx, "zoe", "hotel", "late arrival"), nil)
	want(t, s.Capture(ctx, "zoe", "taxi", "shop"), nil)
	wantBalance(t, s, "zoe", 30)

	clock.Advance(holdLasts)
	want(t, s.Capture(ctx, "zoe", "hotel", "shop"), client.ErrNotFound)
	want(t, s.ReleaseExpired(ctx, client.UntilNow()), nil)
	wantBalance(t, s, "zoe", 80)
	wantBalance(t, s, "shop", 20)
}

func TestAnIndexIsAdded(t *testing.T) {
	s, _ := start(t, 100)
	ctx := t.Context()
	want(t, s.payments.DropIndex(ctx, "payee"), nil) // as in an earlier version of the service
	want(t, s.Pay(ctx, Payment{ID: "lamp", From: "zoe", To: "shop", Cents: 30}), nil)
	want(t, s.Migrate(ctx), nil)
	if page, _, err := s.Payments(ctx, "shop", "payee", ""); err != nil || len(page) != 1 || page[0].ID != "lamp" {
		t.Errorf("the shop has received %v: %v", page, err)
	}
}

func TestHTTP(t *testing.T) {
	s, clock := start(t, 100)
	ask := func(method, path, body string, status int) []byte {
		t.Helper()
		answer := httptest.NewRecorder()
		routes(s).ServeHTTP(answer, httptest.NewRequest(method, path, strings.NewReader(body)))
		if answer.Code != status {
			t.Fatalf("%s %s: %d %s", method, path, answer.Code, answer.Body)
		}
		return answer.Body.Bytes()
	}
	ask("POST", "/accounts", `{"id": "ann", "email": "zoe@example.com"}`, http.StatusConflict)
	ask("GET", "/accounts?email=zoe@example.com", "", http.StatusOK)
	ask("GET", "/accounts/zoe/as/payer?page=guessed", "", http.StatusBadRequest)
	for i := range pageSize + 1 {
		clock.Advance(time.Minute)
		ask("POST", "/payments", fmt.Sprintf(`{"id": "%d", "from": "zoe", "to": "shop", "cents": 1}`, i), http.StatusOK)
	}
	var page struct {
		Payments []Payment
		Next     string
	}
	want(t, json.Unmarshal(ask("GET", "/accounts/zoe/as/payer", "", http.StatusOK), &page), nil)
	want(t, json.Unmarshal(ask("GET", "/accounts/zoe/as/payer?page="+page.Next, "", http.StatusOK), &page), nil)
	if len(page.Payments) != 1 || page.Payments[0].ID != "0" || page.Next != "" {
		t.Errorf("the second page is %+v", page)
	}
}
