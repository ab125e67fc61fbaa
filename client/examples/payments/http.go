package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/client/table"
)

// routes returns the HTTP API. It has no logins: a real service needs them.
func routes(s *Service) http.Handler {
	type aboutHold struct{ Account, ID, Merchant, Note string }
	mux := http.NewServeMux()
	mux.Handle("POST /accounts", command(s.CreateAccount))
	mux.Handle("POST /payments", command(s.Pay))
	mux.Handle("POST /holds", command(s.PlaceHold))
	mux.Handle("POST /notes", command(func(ctx context.Context, h aboutHold) error { return s.AddNote(ctx, h.Account, h.ID, h.Note) }))
	mux.Handle("POST /captures", command(func(ctx context.Context, h aboutHold) error { return s.Capture(ctx, h.Account, h.ID, h.Merchant) }))
	mux.Handle("GET /accounts", query(func(r *http.Request) (any, error) { return s.AccountByEmail(r.Context(), r.FormValue("email")) }))
	mux.Handle("GET /accounts/{id}/balance", query(func(r *http.Request) (any, error) { return s.Balance(r.Context(), r.PathValue("id")) }))
	mux.Handle("GET /accounts/{id}/as/{role}", query(func(r *http.Request) (any, error) {
		page, next, err := s.Payments(r.Context(), r.PathValue("id"), r.PathValue("role"), r.FormValue("page"))
		return map[string]any{"payments": page, "next": next}, err
	}))
	return mux
}

func command[T any](run func(context.Context, T) error) http.Handler {
	return http.MaxBytesHandler(query(func(r *http.Request) (any, error) {
		var request T
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
			return nil, fmt.Errorf("%w: %w", errInvalid, err)
		}
		return "done", run(r.Context(), request)
	}), 4096)
}

func query(run func(*http.Request) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		result, err := run(r)
		if err != nil {
			http.Error(w, err.Error(), statusOf(err))
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(result) // it fails only if the caller has left
	}
}

func statusOf(err error) int {
	switch {
	case errors.Is(err, errInvalid), errors.Is(err, client.ErrInvalidArgument):
		return http.StatusBadRequest
	case errors.Is(err, client.ErrNotFound):
		return http.StatusNotFound
	case errors.Is(err, table.ErrExists), errors.Is(err, table.ErrDuplicate):
		return http.StatusConflict
	case errors.Is(err, errTooLittleMoney), errors.Is(err, errTooMuchHeld):
		return http.StatusPaymentRequired
	}
	return http.StatusServiceUnavailable // the caller repeats the request with the same ID
}
