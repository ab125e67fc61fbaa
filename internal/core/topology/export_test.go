package topology

// WritePart writes a share in percent.
var WritePart = writePart

// RenameSetting gives a setting another name until undo is called.
func RenameSetting(from, to string) (undo func()) {
	k := settingKey(from)
	k.Name = to
	return func() { k.Name = from }
}

// EvaluatorUp returns an evaluator for nodes that either do everything or are down.
func (t *Topology) EvaluatorUp(up func(node uint64) bool) *ServiceEvaluator {
	nodes := make(map[uint64]Availability, len(t.Nodes))
	for i := range t.Nodes {
		if inc := t.Nodes[i].Incarnation; up(inc) {
			nodes[inc] = Availability{}
		}
	}
	return t.Evaluator(nodes)
}
