package importexport_test

import (
	"encoding/csv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestExportsHaveNoFormulas(t *testing.T) {
	texts := map[string]string{
		"a": "=1+1", "b": "+49", "c": "-2+3", "d": "@SUM(A1)", "e": "-12.5", "f": "'=quoted", "g": " =1", "h": "'\u2060=1", "i": `"=1"`, "=2+2": "x",
	}
	objects := map[string]string{"ann": `{"name":"=3+3","=4+4":"x"}`}
	for name, c := range map[string]struct {
		records          map[string]string
		separator        rune
		export, restored string
	}{
		"csv":     {texts, ',', "--format csv", "--format csv"},
		"tsv":     {texts, '\t', "--format tsv", "--format tsv"},
		"rows":    {map[string]string{"a": `=1,"@x,y"`, "b": "x,-"}, ',', "", "--format csv"},
		"objects": {objects, ',', "", "--header --value-as json"},
		"header":  {objects, ';', "--header id;name;=4+4", "--header --value-as json"},
	} {
		t.Run(name, func(t *testing.T) {
			clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
				for key, value := range c.records {
					f.Run("put", "--value", value, "--", key).Want(t, 0)
				}
				file := f.Run(strings.Fields("export "+c.export)...).Want(t, 0).Stdout
				reader := csv.NewReader(strings.NewReader(file))
				reader.Comma, reader.LazyQuotes = c.separator, true
				table, err := reader.ReadAll()
				if err != nil {
					t.Fatal(err)
				}
				for _, row := range table {
					for _, cell := range row {
						if strings.IndexAny(strings.TrimSpace(cell), "=+-@") == 0 && cell != "-12.5" {
							t.Errorf("the cell %q is a formula", cell)
						}
					}
				}
				f.Run("namespace", "create", "back").Want(t, 0)
				f.Run(append([]string{"import", clitest.File(t, file), "-n", "back"}, strings.Fields(c.restored)...)...).Want(t, 0)
				if diff := cmp.Diff(c.records, f.Values("back")); diff != "" {
					t.Errorf("import of %q (-want +got):\n%s", file, diff)
				}
			})
		})
	}
}

func TestCellsForOtherProgramsStayUnchanged(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		const file = "'+1,'t Hooft\na,'@x\nb,''-\nc,+49\nd,-12.5\n"
		f.Run("import", clitest.File(t, file), "--format", "csv").Want(t, 0)
		want := map[string]string{"'+1": "'t Hooft", "a": "'@x", "b": "''-", "c": "+49", "d": "-12.5"}
		if diff := cmp.Diff(want, f.Values("default")); diff != "" {
			t.Errorf("import (-want +got):\n%s", diff)
		}
		f.Run("export", "--format", "csv").Want(t, 0, "c,'\u2060+49\nd,-12.5\n", "marked as text in 1 row", "--verbatim")
		if got := f.Run("export", "--format", "csv", "--verbatim").Want(t, 0).Stdout; got != file {
			t.Errorf("--verbatim writes %q, want %q", got, file)
		}
	})
}
