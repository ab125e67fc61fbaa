package topology

// WritePart writes a share in percent.
var WritePart = writePart

// RenameSetting gives a setting another name until undo is called.
func RenameSetting(from, to string) (undo func()) {
	k := settingKey(from)
	k.Name = to
	return func() { k.Name = from }
}
