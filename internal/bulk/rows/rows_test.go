package rows_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
)

// table reads a table as an import does, with the key in column 1 unless columns says else.
func table(in io.Reader, a rows.Asked, c rows.Columns) ([]rows.Row, error) {
	if c.Form == rows.AsJSONNumbers {
		text, err := io.ReadAll(in)
		if err != nil {
			return nil, err
		}
		in, a.Again = bytes.NewReader(text), again(string(text))
	}
	return read(bufio.NewReaderSize(in, 1<<20), a, c)
}

func again(in string) func() (*bufio.Reader, error) {
	return func() (*bufio.Reader, error) { return bufio.NewReader(strings.NewReader(in)), nil }
}

func read(r *bufio.Reader, a rows.Asked, c rows.Columns) ([]rows.Row, error) {
	style, names, err := rows.Examine(r, a)
	if err != nil {
		return nil, err
	}
	if c.Key == 0 {
		c.Key = 1
	}
	c.Names = names
	if c.Form == rows.AsJSONNumbers {
		if c.Numbers, err = style.FindNumbers(a, c, 1<<20); err != nil {
			return nil, err
		}
	}
	return all(rows.NewTable(r, a.Format, style, c, 1<<20))
}

func objects(in io.Reader, f rows.Fields) ([]rows.Row, error) {
	source, err := rows.OpenObjects(bufio.NewReader(in), f, 1<<20, false)
	if err != nil {
		return nil, err
	}
	return all(source)
}

func all(s rows.Source) (out []rows.Row, err error) {
	for {
		row, err := s.Next()
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			return out, err
		}
		out = append(out, row)
	}
}

// text writes rows as "line key=value" and "line !reason", to compare them.
func text(all []rows.Row) (out []string) {
	for _, r := range all {
		if r.Err != nil {
			out = append(out, fmt.Sprintf("%d !%s", r.Line, r.Err))
		} else {
			out = append(out, fmt.Sprintf("%d %s=%s", r.Line, r.Key, r.Value))
		}
	}
	return out
}

// match reports whether rows are as wanted, where "!" is followed by a part of the reason.
func match(got, want []string) bool {
	return slices.EqualFunc(got, want, func(g, w string) bool {
		if line, part, refused := strings.Cut(w, "!"); refused {
			return strings.HasPrefix(g, line+"!") && strings.Contains(g, part)
		}
		return g == w
	})
}

// A value is the text that a cell shows, in every way in which programs write tables.
func TestTable(t *testing.T) {
	csv, tsv := rows.Asked{Format: rows.CSV}, rows.Asked{Format: rows.TSV}
	header := rows.Asked{Format: rows.CSV, Header: true}
	for name, c := range map[string]struct {
		asked   rows.Asked
		columns rows.Columns
		in      string
		want    []string
	}{
		"plain":                     {csv, rows.Columns{}, "a,1\nb,2", []string{"1 a=1", "2 b=2"}},
		"quotes":                    {csv, rows.Columns{}, "k1,\"Zoe\"\nk2,\"Smith, Ann\"\nk3,\"say \"\"hi\"\"\"\n", []string{"1 k1=Zoe", "2 k2=Smith, Ann", `3 k3=say "hi"`}},
		"line breaks in a cell":     {csv, rows.Columns{}, "a,\"1\r\n\n2\"\r\nb,3\r\n", []string{"1 a=1\r\n\n2", "4 b=3"}},
		"CRLF":                      {csv, rows.Columns{}, "a,1\r\nb,2\r\n", []string{"1 a=1", "2 b=2"}},
		"CR":                        {csv, rows.Columns{}, "a,1\rb,2\r", []string{"1 a=1", "2 b=2"}},
		"mixed line ends":           {tsv, rows.Columns{}, "a\t1\r\nb\t2\nc\t3\rd\t4", []string{"1 a=1", "2 b=2", "3 c=3", "4 d=4"}},
		"blank rows":                {csv, rows.Columns{}, "a,1\n\n   \n,\nb,2\n\n", []string{"1 a=1", "5 b=2"}},
		"semicolons":                {csv, rows.Columns{}, "a;1\nb;2\n", []string{"1 a=1", "2 b=2"}},
		"semicolons, decimal comma": {rows.Asked{Format: rows.CSV, NoHeader: true}, rows.Columns{}, "id;x;y\na;1,5;2,5\nb;7;8,5\n", []string{"1 id=x,y", `2 a="1,5","2,5"`, `3 b=7,"8,5"`}},
		"a decimal comma each":      {csv, rows.Columns{}, "1;Zoe;2,5\n2;Ann;3,7\n", []string{`1 1=Zoe,"2,5"`, `2 2=Ann,"3,7"`}},
		"semicolons in values":      {csv, rows.Columns{}, "a,1;2;3\nb,4;5;6\n", []string{"1 a=1;2;3", "2 b=4;5;6"}},
		"tabs":                      {csv, rows.Columns{}, "a\t1, 2\nb\t2\n", []string{"1 a=1, 2", "2 b=2"}},
		"sep line":                  {csv, rows.Columns{}, "sep=|\r\na|1,2\r\nb|2,3\r\n", []string{"2 a=1,2", "3 b=2,3"}},
		"named separator":           {rows.Asked{Format: rows.CSV, Separator: ';'}, rows.Columns{}, "a,1;2\n", []string{"1 a,1=2"}},
		"a space after each":        {csv, rows.Columns{}, "a, 1\nb, \"2, 3\"\n", []string{"1 a=1", "2 b=2, 3"}},
		"a space and a quote":       {csv, rows.Columns{}, "a,He said, \"hi\"\nb, x\nc,y\n", []string{`1 a=He said, "hi"`, "2 b= x", "3 c=y"}},
		"the same in a cell":        {csv, rows.Columns{}, "a,\" \"\"hi\"\" \"\nb, x\nc,y\n", []string{`1 a= "hi" `, "2 b= x", "3 c=y"}},
		"spaces before some quotes": {csv, rows.Columns{}, "a,1, \"x, y\"\nb,2,\"z\"\n", []string{`1 a=1,"x, y"`, "2 b=2,z"}},
		"spaces of the text":        {csv, rows.Columns{}, "a, 1 \nb,2\n", []string{"1 a= 1 ", "2 b=2"}},
		"empty column at the end":   {csv, rows.Columns{}, "a,1,\nb,2,\n", []string{"1 a=1", "2 b=2"}},
		"several columns":           {csv, rows.Columns{}, "a,1,\"x, y\"\nb,2\n", []string{`1 a=1,"x, y"`, "2 b=2"}},
		"an unquoted comma":         {csv, rows.Columns{}, "a,1\nb,2\nc,Smith, Ann\n", []string{"1 a=1", "2 b=2", "3 c=Smith, Ann"}},
		"an unquoted semicolon":     {csv, rows.Columns{}, "a;x y\nb;\"2\"\nc;say \"hi\"; Ann\n", []string{"1 a=x y", "2 b=2", `3 c=say "hi"; Ann`}},
		"equals signs":              {rows.Asked{Format: rows.CSV, Separator: '='}, rows.Columns{}, "HOST=\"a\"\nURL=http://x/?y=1\n", []string{"1 HOST=a", "2 URL=http://x/?y=1"}},
		"colons":                    {rows.Asked{Format: rows.CSV, Separator: ':'}, rows.Columns{}, "host: a\nurl: http://x\n", []string{"1 host=a", "2 url=http://x"}},
		"colons between columns":    {rows.Asked{Format: rows.CSV, Separator: ':'}, rows.Columns{}, "root:x:0\nbin:x:1\n", []string{"1 root=x,0", "2 bin=x,1"}},
		"keys with equals signs":    {rows.Asked{Format: rows.CSV, Separator: '\t'}, rows.Columns{}, "a=1\nb=2\n", []string{"1 a=1=", "2 b=2="}},
		"one of several columns":    {csv, rows.Columns{Key: 2, Value: 3}, "1,a,x\n2,b\n", []string{"1 a=x", "2 b="}},
		"keys alone":                {tsv, rows.Columns{}, "a\nb\n", []string{"1 a=", "2 b="}},
		"tsv, several columns":      {tsv, rows.Columns{Key: 2}, "1\ta\t\"x\"\n", []string{"1 a=1\t\"x\""}},
		"tsv, quotes of the text":   {tsv, rows.Columns{}, "a\t\"x, y\"\nb\t{\"z\":\"\"}\n", []string{`1 a="x, y"`, `2 b={"z":""}`}},
		"tsv, quotes around all":    {tsv, rows.Columns{}, "\"a\"\t\"x\"\n\"b\"\t\"y\"\n", []string{"1 a=x", "2 b=y"}},
		"tsv, doubled quotes":       {tsv, rows.Columns{}, "a\t\"say \"\"hi\"\"\"\nb\ty\n", []string{`1 a=say "hi"`, "2 b=y"}},
		"tsv of Excel":              {tsv, rows.Columns{}, "a\t\"x, y\"\r\nb\ty\r\n", []string{"1 a=x, y", "2 b=y"}},
		"tsv, quotes asked for":     {rows.Asked{Format: rows.TSV, Quotes: "on"}, rows.Columns{}, "a\t\"x, y\"\n", []string{"1 a=x, y"}},
		"header":                    {header, rows.Columns{}, "id,name\n1,Zoe\n", []string{"2 1=Zoe"}},
		"header, CRLF":              {header, rows.Columns{}, "id,name\r\n1,Zoe\r\n", []string{"2 1=Zoe"}},
		"objects":                   {header, rows.Columns{Form: rows.AsJSON}, "id,name,age\n1,\"Zoe \"\"Z\"\"\",36\n2,Ann\n", []string{`2 1={"name":"Zoe \"Z\"","age":"36"}`, `3 2={"name":"Ann","age":""}`}},
		"objects with numbers":      {header, rows.Columns{Form: rows.AsJSONNumbers}, "id,zip,age\n1,0123,1.50\n", []string{`2 1={"zip":"0123","age":1.50}`}},
		"lines before":              {rows.Asked{Format: rows.CSV, SkipLines: 2}, rows.Columns{}, "A title\n\na,1\n", []string{"3 a=1"}},
		"refused rows":              {csv, rows.Columns{Key: 2}, "1,a\n1\n\"x\"y,b\n,\"\"\n2,c\n", []string{"1 a=1", "2 !1 columns, but the key is in column 2", "3 !malformed row", "4 !key is empty", "5 c=2"}},
		"an open quote":             {csv, rows.Columns{}, "a,1\nb,\"2\nc,3\n", []string{"1 a=1", "2 !up to line 3 is refused"}},
		"not UTF-8":                 {csv, rows.Columns{}, "a,1\nb,Zo\xeb\n", []string{"1 a=1", "2 !--encoding"}},
		"bytes":                     {rows.Asked{Format: rows.TSV, Bytes: true}, rows.Columns{}, "\xff\x00\t\xfe\"\n", []string{"1 \xff\x00=\xfe\""}},
		"nothing":                   {csv, rows.Columns{}, "", nil},
	} {
		t.Run(name, func(t *testing.T) {
			for _, in := range []io.Reader{strings.NewReader(c.in), iotest.OneByteReader(strings.NewReader(c.in))} {
				got, err := table(in, c.asked, c.columns)
				if err != nil || !match(text(got), c.want) {
					t.Errorf("%q is read as %q, %v; want %q", c.in, text(got), err, c.want)
				}
			}
		})
	}
}

// What can be read in two ways is refused as a whole, with the flag that settles it.
func TestAmbiguousTable(t *testing.T) {
	csv, header := rows.Asked{Format: rows.CSV}, rows.Asked{Format: rows.CSV, Header: true}
	for _, c := range []struct {
		asked    rows.Asked
		in, want string
	}{
		{csv, "1;2,5\n2;3,7\n", "--separator ';'"},
		{csv, "```csv\na,1\n```\n", "README"},
		{csv, "# exported today\na,1\nb,2\n", "--skip-lines 1"},
		{csv, "People,,\n,,\na,1,2\nb,2,3\n", "--skip-lines 2"},
		{header, "People,,\nid,name,city\n1,Zoe,Rome\n", "--skip-lines 1"},
		{header, "Who,,,,Where\nid,a,b,c,d\n1,2,3,4,5\n", "--skip-lines 1"},
		{rows.Asked{Format: rows.TSV}, "a,1\nb,2\n", "--format csv"},
		{csv, " id | name \n----+------\n  1 | Zoe\n(1 row)\n", "psql --csv"},
		{csv, "+----+------+\n| id | name |\n+----+------+\n|  1 | Zoe  |\n", "line 1 only draws"},
		{csv, "id  name\n--  ----\n1   Zoe\n", "line 2 only draws"},
		{csv, "┌────┬──────┐\n│ id │ name │\n", "line 1 only draws"},
		{csv, "# where it is\nHOST=a\nURL=http://x/?y=1\n", "--separator '='"},
		{csv, "host: a\nport: 80\n", "--separator ':'"},
		{header, "", "no header row"},
		{csv, "id,age,city\na,36,Rome\nb,37,Paris\n", "line 1 seems to name the columns: use --header"},
		{csv, "Key,value,note\na,x,y\n", "--header=false"},
	} {
		got, err := table(strings.NewReader(c.in), c.asked, rows.Columns{})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q is read as %q, %v; want an error with %q", c.in, text(got), err, c.want)
		}
	}
	// The flag settles it.
	first := rows.Asked{Format: rows.CSV, FirstIsRow: true}
	if got, err := table(strings.NewReader("# tag\na,1\nb,2\n"), first, rows.Columns{}); err != nil || !match(text(got), []string{"1 # tag=", "2 a=1", "3 b=2"}) {
		t.Errorf("got %q, %v", text(got), err)
	}
}

// A column has numbers, or it has texts: never both, and never a code without its zeros. What can be read in two ways is refused.
func TestNumbers(t *testing.T) {
	for name, c := range map[string]struct {
		in      string
		decimal byte
		want    []string // of each row, or of the error
	}{
		"decimal commas, thousands, codes": {"nr;menge;preis;plz;artikel\n1;1.234;12,50;01067;2E3\n2;12;1.234,50;80331;4711\n", 0,
			[]string{`2 1={"menge":1234,"preis":12.50,"plz":"01067","artikel":"2E3"}`, `3 2={"menge":12,"preis":1234.50,"plz":"80331","artikel":"4711"}`}},
		"points":               {"id,x,y\n1,1.234,-0.5\n2,10,\n", 0, []string{`2 1={"x":1.234,"y":-0.5}`, `3 2={"x":10,"y":""}`}},
		"thousands by commas":  {"id,x\n1,\"1,234.50\"\n2,\"12,345,678\"\n", 0, []string{`2 1={"x":1234.50}`, `3 2={"x":12345678}`}},
		"a text among numbers": {"id,x\n1,5\n2,n/a\n", 0, []string{`2 1={"x":"5"}`, `3 2={"x":"n/a"}`}},
		"phones and long codes": {"id,phone,card\n1,+4930123,4111111111111111\n2,030123,4111111111111112\n", 0,
			[]string{`2 1={"phone":"+4930123","card":"4111111111111111"}`, `3 2={"phone":"030123","card":"4111111111111112"}`}},
		"versions and groups":    {"id,v,w\n1,1.2.3,1.23.456\n2,2.0,12\n", 0, []string{`2 1={"v":"1.2.3","w":"1.23.456"}`, `3 2={"v":"2.0","w":"12"}`}},
		"an empty column":        {"id,x,y\n1,,a\n2,,b\n", 0, []string{`2 1={"x":"","y":"a"}`, `3 2={"x":"","y":"b"}`}},
		"many digits of a float": {"id,x\n1,0.30000000000000004\n", 0, []string{`2 1={"x":0.30000000000000004}`}},
		"thousands or decimals":  {"id;x\n1;1.234\n2;5\n", 0, []string{"1.234 in column x", "--decimal"}},
		"that is settled":        {"id;x\n1;1.234\n2;5\n", ',', []string{`2 1={"x":1234}`, `3 2={"x":5}`}},
		"and otherwise":          {"id;x\n1;1.234\n2;5\n", '.', []string{`2 1={"x":1.234}`, `3 2={"x":5}`}},
		"columns that disagree":  {"id;x;y\n1;1,5;2.5\n", 0, []string{"column x has numbers such as 1,5, and column y such as 2.5", "--decimal"}},
	} {
		got, err := table(strings.NewReader(c.in), rows.Asked{Format: rows.CSV, Header: true, Decimal: c.decimal}, rows.Columns{Form: rows.AsJSONNumbers})
		if err != nil {
			for _, part := range c.want {
				if !strings.Contains(err.Error(), part) {
					t.Errorf("%s: error %v, want %q", name, err, part)
				}
			}
		} else if !match(text(got), c.want) {
			t.Errorf("%s: %q, want %q", name, text(got), c.want)
		}
	}
}

// All of a file decides, not only its beginning. Of a stream, what comes later is refused if it does not fit.
func TestWholeFileDecides(t *testing.T) {
	const many = 3000
	numbers := "id,x\n" + strings.Repeat("k,5\n", many) + "l,n/a\n"
	cells := "id\tname\tcity\r\n" + strings.Repeat("k\tAnn\tRome\r\n", many) + "l\t\"Zoe\r\nM.\"\tKoeln\r\nm\tBob\tParis\r\n"
	for _, c := range []struct {
		in           string
		asked        rows.Asked
		columns      rows.Columns
		file, stream []string // the last rows
	}{
		{numbers, rows.Asked{Format: rows.CSV, Header: true}, rows.Columns{Form: rows.AsJSONNumbers}, []string{`3001 k={"x":"5"}`, `3002 l={"x":"n/a"}`}, nil},
		{cells, rows.Asked{Format: rows.TSV, Header: true}, rows.Columns{}, []string{"3002 l=\"Zoe\r\nM.\"\tKoeln", "3004 m=Bob\tParis"}, []string{"3003 !--quotes on", "3004 m=Bob\tParis"}},
	} {
		for _, file := range []bool{true, false} {
			want, in := c.stream, io.Reader(strings.NewReader(c.in))
			c.asked.Again = nil
			switch {
			case !file && want == nil: // an import copies the stream to a file
				continue
			case file:
				want, c.asked.Again = c.file, again(c.in)
			}
			r := bufio.NewReaderSize(in, 1<<13)
			got, err := read(r, c.asked, c.columns)
			if err != nil || len(got) < 2 || !match(text(got[len(got)-2:]), want) {
				t.Errorf("a file: %t: %d rows, %v, which end with %q; want %q", file, len(got), err, text(got[max(0, len(got)-2):]), want)
			}
		}
	}
}

// What a user may not expect is said.
func TestNotes(t *testing.T) {
	for in, want := range map[string]string{
		"id,age\na,36\nb,37\n":                 "line 1 looks like a header row",
		"a,x\nb,y\nc,z\n":                      "",
		"a,1\nb,2\nc,3\n":                      "",
		"day,n\n2026-01-02,7\n":                "", // a single row shows nothing
		"x,12 m\nb,12 m\nc,13 m ":              "",
		"a,1,\\N\nb,2,x\n":                     "line 1 contains \\N",
		"a,1,\\Nx\nb,2,N\n":                    "",
		"a,x\n4.00638E+12,y\n":                 "line 2 contains a number such as",
		"a,1.5E+11\nb,\"1.5E+11\"\n":           "line 1 contains a number such as",
		"a,1.5e+11\nb,1.5E+3\nc,\"1.5E+11\"\n": "",
		"a\nb\n":                               "only one column",
	} {
		style, _, err := rows.Examine(bufio.NewReader(strings.NewReader(in)), rows.Asked{Format: rows.CSV})
		notes := strings.Join(style.Notes, "; ")
		if err != nil || (notes == "") != (want == "") || !strings.HasPrefix(strings.TrimPrefix(notes, "the rows have "), want) {
			t.Errorf("%q: notes %q, %v; want %q", in, notes, err, want)
		}
	}
}

// A column that begins to be filled after what Examine has seen does not change what values are.
func TestLateColumn(t *testing.T) {
	in := strings.Repeat("k,\"x, y\",\n", 2000) + "l,z,note\n"
	got, err := table(strings.NewReader(in), rows.Asked{Format: rows.CSV}, rows.Columns{})
	if err != nil || !match(text(got[1999:]), []string{"2000 k=x, y", "2001 !--value-as row"}) {
		t.Errorf("got %q, %v", text(got[1999:]), err)
	}
	got, err = table(strings.NewReader(in), rows.Asked{Format: rows.CSV}, rows.Columns{Form: rows.AsRow})
	if err != nil || !match(text(got[1999:]), []string{`2000 k="x, y"`, "2001 l=z,note"}) {
		t.Errorf("as rows, got %q, %v", text(got[1999:]), err)
	}
}

func TestLongRows(t *testing.T) {
	long := strings.Repeat("x", 1<<20)
	got, err := table(strings.NewReader("a,"+long+"\nb,\""+long+"\n"+long+"\"\nc,1\n"), rows.Asked{Format: rows.CSV}, rows.Columns{})
	if err != nil || !match(text(got), []string{"1 !the limit is 1048576", "2 !the limit is 1048576", "4 c=1"}) {
		t.Errorf("got %.200q, %v", text(got), err)
	}
}

func TestTableFails(t *testing.T) {
	in := io.MultiReader(strings.NewReader("a,1\nb,2\nc"), iotest.ErrReader(errors.New("disk gone")))
	got, err := table(in, rows.Asked{Format: rows.CSV, Live: true}, rows.Columns{})
	if err == nil || !strings.Contains(err.Error(), "line 3: disk gone") || len(got) != 2 {
		t.Errorf("got %q, %v", text(got), err)
	}
}

func TestObjects(t *testing.T) {
	own, id := rows.Fields{}, rows.Fields{Key: "id"}
	for name, c := range map[string]struct {
		fields rows.Fields
		in     string
		want   []string
	}{
		"own":              {own, "{\"key\":\"a\",\"value\":\"1\\t\"}\n{\"key_base64\":\"/w==\",\"value_base64\":\"/g==\"}", []string{"1 a=1\t", "2 \xff=\xfe"}},
		"blank lines":      {own, "\n{\"key\":\"a\",\"value\":\"1\"}\r\n \r\n{\"key\":\"b\",\"value\":\"\"}\n\n", []string{"2 a=1", "4 b="}},
		"array":            {own, "[{\"key\":\"a\",\"value\":\"1\"},\n {\"key\":\"b\",\"value\":\"2\"}]\n", []string{"1 a=1", "2 b=2"}},
		"empty array":      {own, "[]", nil},
		"several lines":    {own, "{\n \"key\": \"a\",\n \"value\": {\"x\": [1, 2]}\n}\n{\n \"key\": \"b\",\n \"value\": 1.50\n}\n", []string{`1 a={"x":[1,2]}`, "5 b=1.50"}},
		"numbers as keys":  {own, `{"key":17,"value":true}`, []string{"1 17=true"}},
		"of kvctl scan":    {own, `[{"key":"a","value":"1","version":"5@1"}]`, []string{"1 a=1"}},
		"other objects":    {id, "{\"id\":7,\"name\":\"Zoe\", \"tags\":[]}\n", []string{`1 7={"id":7,"name":"Zoe","tags":[]}`}},
		"one field":        {rows.Fields{Key: "id", Value: "name"}, `{"id":"a","name":"Zoe"}`, []string{"1 a=Zoe"}},
		"a path":           {rows.Fields{Key: "Item.id.S", Value: "Item.n"}, `{"Item":{"id":{"S":"a"},"n":{"N":"1"}}}`, []string{`1 a={"N":"1"}`}},
		"a key inside":     {rows.Fields{Key: "_id"}, "{\"_id\":{\"$oid\":\"65a\"}}\n{\"_id\":\"b\"}", []string{"1 !--key-field _id.id", `2 b={"_id":"b"}`}},
		"an id of MongoDB": {rows.Fields{Key: "_id.$oid", Value: "n"}, `{"_id":{"$oid":"65a"},"n":1}`, []string{"1 65a=1"}},
		"a name with dots": {rows.Fields{Key: "a.b", Value: "c"}, `{"a.b":"k","a":{"b":"l"},"c":"v"}`, []string{"1 k=v"}},
		"escapes":          {own, ` { "value" : "\ud83d\ude00\\ud800" , "key":"A" }` + "\r", []string{"1 A=😀\\ud800"}},
		"refused": {own, strings.Join([]string{
			"nonsense", `{"key":"k"}`, `{"value":"v"}`, `{"key":"k","value":null}`, `{"key":{},"value":"v"}`, `{"key":"k","value":"v","value_base64":"dg=="}`,
			`{"key":"k","key":"l","value":"v"}`, `{"KEY":"k","value":"v"}`, `{"key":"k","value":"v","ttl":"1s"}`, `{"key":"k","value":"v","expires_at":"tomorrow"}`,
			`{"key":"k","value":"v","expires_at":"0001-01-01T00:00:00Z"}`, `{"key":"","value":"v"}`, `{"key_base64":"*","value":"v"}`, `{"key":"k","value":"\ud800"}`,
			`{"key":"k","value":"\udc00\ud800"}`, "{\"key\":\"\xff\",\"value\":\"v\"}", `["k"]`, `{"key":"k","value":"v"} {}`, `{"key":"k","value":"v"}`,
		}, "\n"), []string{
			"1 !malformed JSON", "2 !neither value nor value_base64", "3 !neither key nor key_base64", `4 !"value" is null`, "5 !neither a string nor a number", "6 !both value and value_base64",
			"7 !twice", `8 !unknown field "KEY"`, `9 !unknown field "ttl"`, `10 !expires_at "tomorrow": want a time such as`,
			"11 !want a time such as", "12 !key is empty", "13 !key_base64", "14 !surrogate",
			"15 !surrogate", "16 !not UTF-8", "17 !not a JSON object", "18 !malformed JSON", "19 k=v",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, in := range []io.Reader{strings.NewReader(c.in), iotest.OneByteReader(strings.NewReader(c.in))} {
				got, err := objects(in, c.fields)
				if err != nil || !match(text(got), c.want) {
					t.Errorf("%q is read as %q, %v; want %q", c.in, text(got), err, c.want)
				}
			}
		})
	}
}

// A stream shows only its beginning at first, which need not be a whole object.
func TestObjectsOfSeveralLinesLive(t *testing.T) {
	in := strings.NewReader("{\n \"key\": \"a\",\n \"value\": \"1\"\n}\n{\n \"key\": \"b\",\n \"value\": \"2\"\n}\n")
	source, err := rows.OpenObjects(bufio.NewReader(iotest.OneByteReader(in)), rows.Fields{}, 1<<20, true)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := all(source); err != nil || !match(text(got), []string{"1 a=1", "5 b=2"}) {
		t.Errorf("got %q, %v", text(got), err)
	}
}

func TestObjectsFail(t *testing.T) {
	for in, want := range map[string]string{
		`{"id":"a","name":"Zoe"}`:                                    "--key-field (the object has id, name)",
		"[{\"key\":\"a\",\"value\":\"1\"},\n{\"key\":]":              "malformed JSON at line 2",
		`[{"key":"a","value":"1"},]`:                                 "malformed JSON",
		`[{"key":"a","value":"1"}`:                                   "unexpected EOF",
		`[{"key":"a","value":"1"}] x`:                                "malformed JSON",
		"```json\n{\"key\":\"a\",\"value\":\"1\"}\n```\n":            "README",
		`[{"key":"a","value":"` + strings.Repeat("x", 4<<20) + `"}]`: "more than 1048576 bytes",
	} {
		if got, err := objects(strings.NewReader(in), rows.Fields{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.100q is read as %.100q, %v; want an error with %q", in, text(got), err, want)
		}
	}
}

func TestRowsAsPeopleWriteThem(t *testing.T) {
	for _, at := range []string{"2030-01-02 03:04:05Z", "2030-01-02T03:04:05+0000", "2030-01-02 04:04:05.000+01", "2030-01-02 03:04:05+00:00"} {
		got, err := objects(strings.NewReader(`{"key":"k","type":"hash","members": {"a": "b", "\"n": 1},"expires_at":"`+at+`"}`), rows.Fields{})
		if err != nil || string(got[0].Value) != `[["a","b"],["\"n",1]]` || !got[0].ExpiresAt.Equal(time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)) {
			t.Errorf("%s: got %+v, %v", at, got, err)
		}
	}
}

// When a record expires is kept to the millisecond, which is all that a record has.
func TestExpiry(t *testing.T) {
	at := time.Date(2100, 1, 2, 3, 4, 5, 678e6, time.UTC)
	rec := rows.Record{Key: []byte("k"), Value: []byte("v"), ExpiresAt: at}
	line, err := rows.AppendJSON(nil, rec)
	if want := `{"key":"k","value":"v","expires_at":"2100-01-02T03:04:05.678Z"}`; err != nil || string(line) != want {
		t.Fatalf("got %s, %v; want %s", line, err, want)
	}
	if got, err := objects(strings.NewReader(string(line)), rows.Fields{}); err != nil || !got[0].ExpiresAt.Equal(at) {
		t.Errorf("got %+v, %v", got, err)
	}
	line, err = (&rows.Spreadsheet{Format: rows.CSV, KeyColumn: 1, Expires: true}).Append(nil, rec)
	if err != nil || string(line) != "k,v,2100-01-02T03:04:05.678Z" {
		t.Fatalf("got %s, %v", line, err)
	}
	got, err := table(strings.NewReader(string(line)+"\nl,w,\n"), rows.Asked{Format: rows.CSV}, rows.Columns{Expires: 3})
	if err != nil || !match(text(got), []string{"1 k=v", "2 l=w"}) || !got[0].ExpiresAt.Equal(at) || !got[1].ExpiresAt.IsZero() {
		t.Errorf("got %+v, %v", got, err)
	}
}

// A record that is kept for ever says so, where others of its namespace expire.
func TestNeverExpires(t *testing.T) {
	rec := rows.Record{Key: []byte("k"), Value: []byte("v"), Never: true}
	line, err := rows.AppendJSON(nil, rec)
	if err != nil || string(line) != `{"key":"k","value":"v","expires_at":null}` {
		t.Fatalf("got %s, %v", line, err)
	}
	if got, err := objects(strings.NewReader(string(line)), rows.Fields{}); err != nil || !got[0].Never {
		t.Errorf("got %+v, %v", got, err)
	}
	line, err = (&rows.Spreadsheet{Format: rows.CSV, KeyColumn: 1, Expires: true}).Append(nil, rec)
	if err != nil || string(line) != "k,v,never" {
		t.Fatalf("got %s, %v", line, err)
	}
	if got, err := table(strings.NewReader(string(line)), rows.Asked{Format: rows.CSV}, rows.Columns{Expires: 3}); err != nil || !got[0].Never || string(got[0].Value) != "v" {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestSpreadsheet(t *testing.T) {
	csv, tsv := rows.Spreadsheet{Format: rows.CSV, KeyColumn: 1}, rows.Spreadsheet{Format: rows.TSV, KeyColumn: 1}
	for _, c := range []struct {
		sheet      rows.Spreadsheet
		key, value string
		want       string // "!" and a part of the reason, if it is refused
	}{
		{csv, "a", "Smith, Ann", `a,"Smith, Ann"`},
		{csv, "b", `{"city":"Rome","zip":"1"}`, `b,"{""city"":""Rome"",""zip"":""1""}"`},
		{csv, "c", "hello\n", "c,\"hello\n\""},
		{csv, "d", "", "d,"},
		{csv, "", "v", "!key is empty"},
		{rows.Spreadsheet{Format: rows.CSV, KeyColumn: 2}, "k", "v", "v,k"},
		{rows.Spreadsheet{Format: rows.CSV, KeyColumn: 2, Spread: true}, "k", `"a, b",c`, `"a, b",k,c`},
		{rows.Spreadsheet{Format: rows.CSV, KeyColumn: 1, Spread: true}, "k", "a,b\r", "k,a,b"}, // as it was once imported
		{rows.Spreadsheet{Format: rows.CSV, KeyColumn: 3, Spread: true}, "k", "v", "!1 columns, too few to make the key column 3"},
		{rows.Spreadsheet{Format: rows.CSV, KeyColumn: 1, Spread: true}, "k", "a\nb", "!several lines"},
		{rows.Spreadsheet{Format: rows.CSV, KeyColumn: 1, Spread: true}, "k", `{"name":"Zoe","city":"Rome"}`, "!the value is a JSON object"},
		{tsv, "k", "a\tb", "k\ta\tb"},
		{tsv, "a\tb", "v", "!contains a tab"},
		{tsv, "a\nb", "v", "!csv or jsonl"},
		{tsv, "k", "two\nlines", "!csv or jsonl"},
		{tsv, "k", "v\t", "!would change it"},
		{tsv, `"k"`, "v", "!would change it"},
		{tsv, "k", `"a ""b"" c"`, "!would change it"},
	} {
		got, err := c.sheet.Append([]byte("dst"), rows.Record{Key: []byte(c.key), Value: []byte(c.value)})
		if part, refused := strings.CutPrefix(c.want, "!"); refused {
			if err == nil || !strings.Contains(err.Error(), part) || string(got) != "dst" {
				t.Errorf("%+v: %q and %q make %q, %v; want an error with %q", c.sheet, c.key, c.value, got, err, part)
			}
		} else if err != nil || string(got) != "dst"+c.want {
			t.Errorf("%+v: %q and %q make %q, %v; want %q", c.sheet, c.key, c.value, got, err, c.want)
		}
	}
}

func TestColumn(t *testing.T) {
	names, _, err := rows.ReadHeader("ID,\"full, name\", e-mail ,id ", rows.CSV)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		names  rows.Header
		wanted string
		column int
		want   string
	}{
		{names, "ID", 1, ""},
		{names, "Full, Name", 2, ""},
		{names, "e-mail", 3, ""},
		{names, "3", 3, ""},
		{names, "Id", 0, "several columns"},
		{names, "5", 0, "want 1 to 4 or one of"},
		{nil, "2", 2, ""},
		{nil, "name", 0, "--header"},
		{nil, "0", 0, "from 1"},
	} {
		got, err := c.names.Column(c.wanted)
		if got != c.column && c.column > 0 || (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("column %q of %q is %d, %v", c.wanted, c.names, got, err)
		}
	}
}
