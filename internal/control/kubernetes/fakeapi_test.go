package kubernetes

import (
	"crypto/rand"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"time"
)

const chartSet = `{
	"metadata": {"name": "shop-node", "uid": "chart", "annotations": {"kvasir.io/storage": "50Gi"}},
	"spec": {"volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": "20Gi"}}}}], "template": {"spec": {
		"ofALaterVersion": 1, "topologySpreadConstraints": [], "containers": [{"name": "kvnode", "env": [{"name": "KVNODE_ZONE"}]}]}}}}`

// fakeAPI is an API server whose Pods run at once. make test-kubernetes has a real one.
type fakeAPI struct {
	sync.Mutex
	// objects has them by collection/name.
	objects           map[string]object
	requests, changes int
	// The requests with these numbers are refused, or lose their replies.
	throttled, unanswered int
}

func newFake(t *testing.T) (*fakeAPI, *Provisioner) {
	f, account := &fakeAPI{objects: map[string]object{"statefulsets/shop-node": decode([]byte(chartSet))}}, t.TempDir()
	if err := os.WriteFile(account+"/token", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return f, &Provisioner{&api{"https://api", account, "prod", f}, "shop", time.Minute}
}

func (f *fakeAPI) RoundTrip(r *http.Request) (*http.Response, error) {
	f.Lock()
	defer f.Unlock()
	reply := httptest.NewRecorder()
	if f.requests++; f.requests == f.throttled {
		reply.WriteHeader(http.StatusTooManyRequests)
		return reply.Result(), nil
	}
	code, body := f.answer(r)
	if f.requests == f.unanswered {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	reply.WriteHeader(code)
	err := json.NewEncoder(reply).Encode(body)
	return reply.Result(), err
}

func (f *fakeAPI) answer(r *http.Request) (int, object) {
	_, path, _ := strings.Cut(r.URL.Path, "/prod/")
	switch {
	case r.Method == http.MethodPost:
		body, _ := io.ReadAll(r.Body)
		return f.create(decode(body)), nil
	case !strings.Contains(path, "/"):
		var all []object
		for key, o := range f.objects {
			if strings.HasPrefix(key, path) {
				all = append(all, o)
			}
		}
		return http.StatusOK, object{"items": all}
	case f.objects[path] == nil:
		return http.StatusNotFound, nil
	case r.Method == http.MethodDelete:
		f.changes++
		delete(f.objects, path)
	}
	return http.StatusOK, f.objects[path]
}

func (f *fakeAPI) create(set object) int {
	name, labels := field(set, "metadata")["name"].(string), field(set, "spec", "selector", "matchLabels")
	if f.objects["statefulsets/"+name] != nil {
		return http.StatusConflict
	}
	f.changes++
	field(set, "metadata")["uid"] = rand.Text()
	running := decode([]byte(`{"containerStatuses": [{"state": {"running": {}}}]}`))
	f.objects["statefulsets/"+name] = set
	f.objects["pods/"+name+"-0"] = object{"metadata": object{"name": name + "-0", "labels": labels}, "status": running}
	f.objects["persistentvolumeclaims/data-"+name+"-0"] = object{"metadata": object{"name": "data-" + name + "-0", "labels": labels}}
	return http.StatusCreated
}
