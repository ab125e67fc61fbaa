package client_test

import (
	"context"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// The programs of the examples run, and print what they promise.
func TestExamples(t *testing.T) {
	slow.Test(t)
	t.Cleanup(conditionalCluster())
	bin := t.TempDir()
	if out, err := exec.Command("go", "build", "-tags", "pebblegozstd", "-ldflags", "-s -w", "-o", bin+"/", "./examples/...").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for name, want := range map[string]string{
		"sessions":  "ann is logged in for 2s\nthe session has expired\n",
		"cache":     "price/bulb is 2\nprice/lamp is 30\nthe lamp now costs 25, and the bulb is gone\n",
		"replicate": "product/bulb: 40 W\nproduct/lamp: white\nstopped; meanwhile the products change\nproduct/lamp: green\n",
		"counter":   "50 visits\n",
		"lock":      "printed: the report of the second program\nrefused: the report of the first program\nthe first program had lost the lock\n",
		"shop":      "7 lamps sold, 13 buyers came too late\n",
		"transfer":  "zoe has 10, bob has 90\n",
		"order":     "the second order has the same number: none of its lines was stored\nlamp\nbulb\n",
		"signup":    "name/zoe is taken: it has 4711\nuser/4712 was not stored\n",
		"outcome":   "the outcome is unknown: again\nthe balance is 50\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(bin + "/" + name)
			cmd.Env = append(os.Environ(), "KVCTL_ENDPOINTS="+strings.Join(endpoints, ","))
			if out, err := cmd.CombinedOutput(); err != nil || string(out) != want {
				t.Errorf("%v: %q, want %q", err, out, want)
			}
		})
	}
}

// A user copies the example into a module that requires Kvasir. Its dependencies are Kvasir's, so the test needs no download.
func TestPaymentsAsAModuleOfItsOwn(t *testing.T) {
	slow.Long(t)
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("examples/payments")); err != nil {
		t.Fatal(err)
	}
	checkout, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	const kvasir = "github.com/kvasirdb/kvasir"
	for _, words := range [][]string{
		{"cp", checkout + "/go.mod", checkout + "/go.sum", "."},
		{"go", "mod", "edit", "-module=example.com/payments", "-require=" + kvasir + "@v0.0.0", "-replace=" + kvasir + "=" + checkout},
		{"go", "build", "."},
		{"go", "test", "."},
	} {
		cmd := exec.Command(words[0], words[1:]...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", cmd, err, out)
		}
	}
}

// conditionalCluster is cluster with the namespace playground, as kvctl dev creates it.
func conditionalCluster() (stop func()) {
	stop = cluster()
	createNamespace("playground", &adminv1.NamespaceSettings{Conditional: new(true), FeedMs: new(uint64(3_600_000))})
	return stop
}

func createNamespace(name string, settings *adminv1.NamespaceSettings) {
	cc, err := grpc.NewClient(endpoints[0], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	defer cc.Close()
	_, err = adminv1.NewControlServiceClient(cc).CreateNamespace(context.Background(), &adminv1.CreateNamespaceRequest{Name: name, Settings: settings})
	if err != nil {
		log.Fatal(err)
	}
}
