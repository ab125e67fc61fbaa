package parquet_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/deprecated"

	own "github.com/kvasirdb/kvasir/internal/bulk/parquet"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
)

func readAll(t *testing.T, file []byte, c own.Columns) []rows.Row {
	t.Helper()
	r, err := own.NewReader(bytes.NewReader(file), int64(len(file)), c)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	var out []rows.Row
	for {
		row, err := r.Next()
		if errors.Is(err, io.EOF) {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, row)
	}
}

// What was exported is read as it was.
func TestReadOwnFile(t *testing.T) {
	end := time.Date(2100, 1, 2, 3, 4, 5, 678e6, time.UTC)
	for _, cfg := range []own.Config{{}, {KeyText: true, ValueText: true}} {
		var file bytes.Buffer
		w := own.NewWriter(&file, cfg)
		for i := range 1000 {
			row := own.Row{Key: []byte{'k', byte('a' + i%26)}, Value: bytes.Repeat([]byte{'v'}, i)}
			if i%2 == 1 {
				row.ExpiresMillis = end.UnixMilli()
			}
			if err := w.Write(row); err != nil {
				t.Fatal(err)
			}
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		got := readAll(t, file.Bytes(), own.Columns{})
		if len(got) != 1000 {
			t.Fatalf("read %d rows", len(got))
		}
		for i, r := range got {
			if r.Err != nil || len(r.Value) != i || r.Key[1] != byte('a'+i%26) || r.ExpiresAt.Equal(end) != (i%2 == 1) {
				t.Fatalf("row %d: %+v", i, r)
			}
		}
	}
}

// Damaged files are refused, or read up to the damage.
func TestReadDamagedFile(t *testing.T) {
	var file bytes.Buffer
	w := own.NewWriter(&file, own.Config{})
	for i := range 300 {
		if err := w.Write(own.Row{Key: fmt.Append(nil, i), Value: bytes.Repeat([]byte{'v'}, i)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		b := bytes.Clone(file.Bytes())
		for range 1 + rng.IntN(3) {
			b[len(b)-9-rng.IntN(900)] = byte(rng.Uint32()) // most of it says where things are
		}
		r, err := own.NewReader(bytes.NewReader(b), int64(len(b)), own.Columns{})
		if err != nil {
			continue
		}
		for err == nil {
			_, err = r.Next()
		}
		_ = r.Close()
	}
}

// order is a row of somebody else's file.
type order struct {
	ID    int64     `parquet:"id"`
	Name  string    `parquet:"name"`
	Price int64     `parquet:"price,decimal(2:18)"`
	Paid  *bool     `parquet:"paid"`
	Rate  float64   `parquet:"rate"`
	Day   int32     `parquet:"day,date"`
	At    time.Time `parquet:"at,timestamp(microsecond)"`
}

// Physical types whose numbers mean something else than they say.
func TestReadNumbersThatAreNone(t *testing.T) {
	schema := parquet.NewSchema("x", parquet.Group{
		"id": parquet.String(), "noon": parquet.Time(parquet.Microsecond), "seen": parquet.Leaf(parquet.Int96Type), "u32": parquet.Uint(32), "u64": parquet.Uint(64),
	})
	var file bytes.Buffer
	w := parquet.NewWriter(&file, schema)
	_, err := w.WriteRows([]parquet.Row{{
		parquet.ValueOf("a").Level(0, 0, 0),
		parquet.Int64Value((12*3600+1)*1e6+500_000).Level(0, 0, 1),
		parquet.Int96Value(deprecated.Int96{5e8, 0, 2_440_589}).Level(0, 0, 2),
		parquet.Int32Value(-1).Level(0, 0, 3), parquet.Int64Value(-1).Level(0, 0, 4),
	}})
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	got := readAll(t, file.Bytes(), own.Columns{Key: "id", Expires: "seen"})
	want := `{"noon":"12:00:01.5","seen":"1970-01-02T00:00:00.5Z","u32":4294967295,"u64":18446744073709551615}`
	if len(got) != 1 || string(got[0].Value) != want || !got[0].ExpiresAt.Equal(time.Unix(86400, 5e8)) {
		t.Errorf("got %+v, want %s", got, want)
	}
	if _, err := own.NewReader(bytes.NewReader(file.Bytes()), int64(file.Len()), own.Columns{Key: "id", Expires: "u64"}); err == nil || !strings.Contains(err.Error(), "does not contain times") {
		t.Errorf("a number as expiry: %v", err)
	}
}

// Times without a zone stay so in a value. A record expires when a clock of the zone shows its time.
func TestReadTimesWithoutZone(t *testing.T) {
	local := parquet.TimestampAdjusted(parquet.Microsecond, false)
	schema := parquet.NewSchema("x", parquet.Group{"at": local, "expires": parquet.Optional(local), "key": parquet.String()})
	var file bytes.Buffer
	w := parquet.NewWriter(&file, schema)
	noon := time.Date(2100, 7, 1, 12, 0, 0, 0, time.UTC)
	_, err := w.WriteRows([]parquet.Row{
		{parquet.Int64Value(noon.UnixMicro()+5).Level(0, 0, 0), parquet.Int64Value(noon.UnixMicro()).Level(0, 1, 1), parquet.ValueOf("a").Level(0, 0, 2)},
		{parquet.Int64Value(noon.UnixMicro()).Level(0, 0, 0), parquet.NullValue().Level(0, 0, 1), parquet.ValueOf("b").Level(0, 0, 2)},
	})
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	doubt := rows.AmbiguousError{}
	if _, err := own.NewReader(bytes.NewReader(file.Bytes()), int64(file.Len()), own.Columns{}); !errors.As(err, &doubt) || !strings.Contains(err.Error(), "--time-zone") {
		t.Fatalf("without a zone: %v", err)
	}
	got := readAll(t, file.Bytes(), own.Columns{Value: "at", Zone: time.FixedZone("", -5*3600)})
	if len(got) != 2 || string(got[0].Value) != "2100-07-01T12:00:00.000005" || !got[0].ExpiresAt.Equal(noon.Add(5*time.Hour)) || !got[1].Never {
		t.Errorf("got %+v", got)
	}
}

func TestReadOtherFile(t *testing.T) {
	var file bytes.Buffer
	yes := true
	w := parquet.NewGenericWriter[order](&file)
	_, err := w.Write([]order{
		{17, `Zoe "Z"`, 1250, &yes, 0.5, 20_000, time.Date(2026, 1, 2, 3, 4, 5, 600_000, time.UTC)},
		{18, "Ann", -5, nil, 1, 0, time.Unix(0, 0)},
	})
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	got := readAll(t, file.Bytes(), own.Columns{Key: "ID"})
	want := []string{
		`17 {"at":"2026-01-02T03:04:05.0006Z","day":"2024-10-04","name":"Zoe \"Z\"","paid":true,"price":12.50,"rate":0.5}`,
		`18 {"at":"1970-01-01T00:00:00Z","day":"1970-01-01","name":"Ann","paid":null,"price":-0.05,"rate":1}`,
	}
	for i, w := range want {
		if i >= len(got) || got[i].Err != nil || string(got[i].Key)+" "+string(got[i].Value) != w {
			t.Errorf("row %d: %+v, want %s", i, got, w)
		}
	}
	if got := readAll(t, file.Bytes(), own.Columns{Key: "id", Value: "price"}); string(got[0].Value) != "12.50" {
		t.Errorf("got %+v", got)
	}
	for c, want := range map[own.Columns]string{{}: "--key-column (the file has id, name,", {Key: "nope"}: "no column"} {
		if _, err := own.NewReader(bytes.NewReader(file.Bytes()), int64(file.Len()), c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if _, err := own.NewReader(strings.NewReader("PAR1 nothing"), 12, own.Columns{}); err == nil {
		t.Error("half a file is opened")
	}
}

// FuzzReader: a damaged file is read as far as it goes, or refused.
func FuzzReader(f *testing.F) {
	for _, cfg := range []own.Config{{}, {KeyText: true, ValueText: true}} {
		var file bytes.Buffer
		w := own.NewWriter(&file, cfg)
		for i := range 3 {
			if err := w.Write(own.Row{Key: []byte{'k', byte(i)}, Value: []byte("v"), ExpiresMillis: int64(i) << 40}); err != nil {
				f.Fatal(err)
			}
		}
		if err := w.Close(); err != nil {
			f.Fatal(err)
		}
		f.Add(file.Bytes())
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		r, err := own.NewReader(bytes.NewReader(in), int64(len(in)), own.Columns{})
		if err != nil {
			return
		}
		for range 100 {
			if _, err := r.Next(); err != nil {
				break
			}
		}
		_ = r.Close() // it says the same again
	})
}
