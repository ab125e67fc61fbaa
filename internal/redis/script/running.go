package script

import (
	"errors"
	"time"
)

// This file finds the scripts that run at this node, for SCRIPT KILL, FUNCTION KILL and FUNCTION STATS.

// ErrKilled is the error of a script or function that Kill has ended.
var ErrKilled = errors.New("Script killed by user with SCRIPT KILL or FUNCTION KILL: nothing was written")

// enroll lets others find a run until the function is called.
func (c *Cache) enroll(r *run) (leave func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.runs[r] = struct{}{}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.mu.runs, r)
	}
}

// Kill ends the functions, or else the scripts, of a namespace that have run for some time at least, and returns their number.
func (c *Cache) Kill(namespace string, functions bool, least time.Duration) (killed int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for r := range c.mu.runs {
		if r.Namespace == namespace && (r.function != "") == functions && r.loading == nil && time.Since(r.began) >= least {
			r.cancel(ErrKilled)
			killed++
		}
	}
	return killed
}

// Running is a function that runs.
type Running struct {
	Name string
	// Command has the beginnings of its first words.
	Command []string
	For     time.Duration
}

// How much of a command Running has.
const shownWords, shownWordBytes = 32, 128

// LongestFunction returns the function of a namespace that has been running longest, or nil.
func (c *Cache) LongestFunction(namespace string) *Running {
	c.mu.Lock()
	defer c.mu.Unlock()
	var first *run
	for r := range c.mu.runs {
		if r.Namespace == namespace && r.function != "" && (first == nil || r.began.Before(first.began)) {
			first = r
		}
	}
	if first == nil {
		return nil
	}
	running := &Running{Name: first.function, For: time.Since(first.began)}
	for _, word := range first.Command[:min(len(first.Command), shownWords)] {
		running.Command = append(running.Command, string(word[:min(len(word), shownWordBytes)]))
	}
	return running
}
