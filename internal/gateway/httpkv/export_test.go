package httpkv

import "slices"

// Described returns the name and the parameters of each operation, by its method and path as OpenAPI writes them.
func Described() map[string][]string {
	all := map[string][]string{}
	for _, op := range operations {
		path := op.path + [...]string{aNamespace: "{namespace}", aKey: "{namespace}/{key}", aMethod: "{method}"}[op.shape]
		parameters := slices.Clone(op.parameters)
		if op.shape == aKey {
			parameters = append(parameters, "key")
		}
		slices.Sort(parameters)
		all[op.method+" "+path] = append([]string{op.name}, parameters...)
	}
	return all
}

// StatusAndReasonOf returns the status and the reason that a client gets for an error.
func StatusAndReasonOf(err error) (int, string) {
	f := describe(err)
	return f.status, f.Reason
}

// ParseTransaction is parseTransaction.
var ParseTransaction = parseTransaction
