package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// postgresKind is not among kinds: the CPU time and memory of its many processes are not measured.
var postgresKind = kind{
	name:    "postgres",
	version: func(place) (string, error) { return runPostgres(context.Background(), "postgres", "--version") },
	create:  func(p place) system { return &postgres{place: p, fleet: fleet{limit: p.limit}} },
}

// postgres is a primary with two standbys, of which one has to sync each commit. The primary answers all reads, since a standby may be
// behind. It has the default settings, except for a longer log, with which checkpoints are rarer.
type postgres struct {
	place
	fleet
	pool *pgxpool.Pool
}

// postgresCommand returns the arguments with which setpriv runs a program of Debian's package. PostgreSQL refuses to run as root.
func postgresCommand(program string, args ...string) []string {
	if found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/" + program); len(found) > 0 {
		program = found[len(found)-1]
	}
	return append([]string{"--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=keep", program}, args...)
}

func runPostgres(ctx context.Context, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "setpriv", postgresCommand(program, args...)...)
	cmd.Dir = "/"
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s, of Debian's package postgresql: %w\n%s", program, err, lastLines(string(out)))
	}
	return strings.TrimSpace(string(out)), nil
}

func (p *postgres) start(ctx context.Context) (err error) {
	if err := os.Chmod(p.dir, os.ModeSticky|0o777); err != nil {
		return err
	}
	port := loopback.Base(nil, replicas)
	url := "postgres://postgres@" + address(port) + "/postgres?sslmode=disable"
	if p.pool, err = pgxpool.New(ctx, fmt.Sprint(url, "&pool_max_conns=", p.threads)); err != nil {
		return err
	}
	for i := range replicas {
		name := fmt.Sprint("postgres", i+1)
		data := filepath.Join(p.dir, name)
		if i == 0 {
			_, err = runPostgres(ctx, "initdb", "-D", data, "--auth=trust", "--no-locale")
		} else {
			_, err = runPostgres(ctx, "pg_basebackup", "-D", data, "-d", url, "--write-recovery-conf", "--checkpoint=fast", "--create-slot", "--slot", name)
		}
		if err != nil {
			return err
		}
		err = p.launch(p.dir, name, "setpriv", postgresCommand("postgres", "-D", data, "-h", "127.0.0.1", "-p", strconv.Itoa(port+i), "-k", "",
			"--synchronous_standby_names=ANY 1 (*)", "--max_wal_size=4GB", "--dynamic_shared_memory_type=mmap")...)
		if err = errors.Join(err, p.ready(ctx, p.pool.Ping)); err != nil {
			return err
		}
	}
	_, err = p.pool.Exec(ctx, "create table records (key bytea not null, value bytea)") // waits for a standby
	return err
}

// index ends the load, as PostgreSQL's manual advises. An index that grows beyond memory takes many times as long, and is larger.
func (p *postgres) index(ctx context.Context) error {
	_, err := p.pool.Exec(ctx, "alter table records add primary key (key)")
	if err == nil {
		_, err = p.pool.Exec(ctx, "vacuum analyze records") // else autovacuum does it beside the workloads
	}
	return err
}

func (p *postgres) stores() []ycsb.Store { return []ycsb.Store{postgresStore{pool: p.pool}} }

func (p *postgres) stop() error {
	for _, s := range p.procs { // a killed server would leave its shared memory behind
		_, _ = runPostgres(context.Background(), "pg_ctl", "stop", "-D", filepath.Join(p.dir, s.name), "--mode=immediate") // else it is killed
	}
	if p.pool != nil {
		p.pool.Close()
	}
	return p.fleet.stop()
}

type postgresStore struct {
	noScan
	pool *pgxpool.Pool
}

func (s postgresStore) Read(ctx context.Context, key []byte) error {
	var value []byte
	err := s.pool.QueryRow(ctx, "select value from records where key = $1", key).Scan(&value)
	if errors.Is(err, pgx.ErrNoRows) {
		return ycsb.ErrNotFound
	}
	return err
}

func (s postgresStore) Write(ctx context.Context, key, value []byte) error {
	_, err := s.pool.Exec(ctx, "update records set value = $2 where key = $1", key, value)
	return err
}

func (s postgresStore) Load(ctx context.Context, keys, values [][]byte) error {
	_, err := s.pool.Exec(ctx, "insert into records select * from unnest($1::bytea[], $2::bytea[])", keys, values)
	return err
}
