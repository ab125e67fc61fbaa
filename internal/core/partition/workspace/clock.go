package workspace

// NowMillis returns the time by which values and their members have expired.
func (w *Workspace) NowMillis() int64 { return w.cfg.Version.Time.Millis() }
