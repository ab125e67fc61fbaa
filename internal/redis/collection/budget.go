package collection

import "errors"

// Budget counts the work and the memory of a program, which all its commands share.
type Budget struct {
	// Steps counts the members and pages that were visited. Check is called after some of them, and ends the program with its error.
	Steps int
	Check func() error
	// Bytes is the memory of the members that the command holds, and of what the caller adds. MaxBytes is 0 for no limit.
	Bytes, MaxBytes int
	checked         int
}

// ErrTooManyBytes is the failure at Budget.MaxBytes.
var ErrTooManyBytes = errors.New("too many bytes")

const (
	stepsPerCheck = 1 << 10
	// memberBytes is about what a member takes besides its name and value, until its reply is encoded.
	memberBytes = 128
)

// Step counts some work.
func (b *Budget) Step(steps int) {
	if b.Steps += steps; b.Steps-b.checked >= stepsPerCheck && b.Check != nil {
		if err := b.Check(); err != nil {
			Fail(err)
		}
		b.checked = b.Steps
	}
}

// Hold counts a member with so many bytes that the command keeps until its end.
func (b *Budget) Hold(bytes int) {
	b.Step(1)
	if b.Bytes += memberBytes + bytes; b.Bytes > b.MaxBytes && b.MaxBytes > 0 {
		Fail(ErrTooManyBytes)
	}
}
