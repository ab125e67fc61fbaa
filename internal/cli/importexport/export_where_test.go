package importexport_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/parquet-go/parquet-go"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestQuestionsOfAFinanceTeam(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1, Reporting: 1}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "set", "default", "--reporting", "block").Want(t, 0)
		for key, order := range map[string]string{
			"a": `{"at": "2026-01-31T22:00:00Z", "country": "NO", "total": 0.1}`,
			"b": `{"at": "2026-01-31T23:30:00Z", "country": "SE", "total": 0.2}`,
			"c": `{"at": "2026-02-10 08:00:00", "country": "NO", "total": 0.1}`,
			"d": `{"at": "31.01.2026", "country": "DK", "total": 5}`,
		} {
			f.Run("put", key, order).Want(t, 0)
		}
		months := []string{"report", "aggregate", "--by", "month(at)", "--measure", "sum(total)", "--time-zone"}
		ran := f.Run(append(months, "Europe/Oslo")...).Want(t, 0, "values that are no times")
		if got := strings.Join(strings.Fields(ran.Stdout)[2:], " "); got != `(no time) 5 2026-01 0.1 2026-02 0.3` {
			t.Errorf("the months are %s", got)
		}
		f.Run(append(months, "Europe/Olso")...).Want(t, 2, "want the name of a time zone")
		f.Run(append(months, "Local")...).Want(t, 2, "that of the reporting node")
		f.Run("report", "count", "--where", "day(time) == 2026-01-31 or land in (NO)").Want(t, 0, "no record has a field time", "no record has a field land")

		for where, want := range map[string]string{
			"month(at) == 2026-02 and country not in (SE, DK)": "c",
			"total > 1 or not country == NO":                   "bd",
			"@key > c and @key < b":                            "",
			"@written > 1999-12-31 and @key in (a, c)":         "ac",
		} {
			for _, from := range []string{"nodes", "reporting"} {
				got := ""
				for row := range strings.Lines(f.Run("export", "--format", "tsv", "--from", from, "--where", where, "--time-zone", "+01:00").Want(t, 0).Stdout) {
					got += row[:1]
				}
				if got != want {
					t.Errorf("%s, from %s: the keys are %q, want %q", where, from, got, want)
				}
			}
		}
		f.Run("export", "--where", "total = 1").Want(t, 2, "want FIELD OPERATOR LITERAL")
	})
}

func TestParquetHasTheTypesOfAllRecords(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		var orders strings.Builder
		for i := range 2500 {
			fmt.Fprintf(&orders, "b%04d\t{\"total\": %d}\n", i, i)
		}
		f.Run("import", clitest.File(t, orders.String()), "--format", "tsv").Want(t, 0)
		f.Run("put", "c", `{"total": 0.25, "late": true}`).Want(t, 0)
		export := func(flags ...string) (ran clitest.Ran, schema string) {
			ran = f.Run(append([]string{"export", "--format", "parquet"}, flags...)...).Want(t, 0)
			file, err := parquet.OpenFile(strings.NewReader(ran.Stdout), int64(len(ran.Stdout)))
			if err != nil {
				t.Fatal(err)
			}
			return ran, file.Schema().String()
		}
		ran, schema := export()
		if !strings.Contains(schema, "total (DECIMAL(38,2))") || !strings.Contains(schema, "boolean late") {
			t.Errorf("the schema is %s", schema)
		}
		f.Run("namespace", "create", "back").Want(t, 0)
		f.Run("import", clitest.File(t, ran.Stdout), "--format", "parquet", "-n", "back").Want(t, 0)
		if diff := cmp.Diff(f.Values("default"), f.Values("back")); diff != "" {
			t.Errorf("after an import (-want +got):\n%s", diff)
		}
		if _, schema := export("--fields=false"); strings.Contains(schema, "total") {
			t.Errorf("without fields, the schema is %s", schema)
		}

		t.Setenv("TMPDIR", "/no/such/directory")
		f.Run("export", "--format", "parquet").Want(t, 1, "set TMPDIR, or add --fields=false")
	})
}
