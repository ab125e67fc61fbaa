package script

import (
	"errors"

	lua "github.com/yuin/gopher-lua"
)

// maxProtected is how many protected calls may be within each other. Each has a stack of its own.
const maxProtected = 16

// pcall runs the function in a thread of its own. After an error, the interpreter detaches the closures of a thread from their local
// variables, also from those of functions that go on.
func (r *run) pcall(*lua.LState) int {
	r.CheckAny(1)
	if r.protected == maxProtected {
		r.RaiseError("stack overflow")
	}
	results, raised := r.protectedCall()
	if r.Push(lua.LBool(raised == nil)); raised == nil {
		for _, v := range results {
			r.Push(v)
		}
		return 1 + len(results)
	}
	if t, ok := raised.(*lua.LTable); ok && t.RawGetString("err") != lua.LNil { // as in Redis 7
		raised = t.RawGetString("err")
	}
	r.Push(raised)
	return 2
}

// protectedCall calls the first argument with the others.
func (r *run) protectedCall() (results []lua.LValue, raised lua.LValue) {
	outer := r.LState
	thread, end := outer.NewThread()
	r.LState, r.protected = thread, r.protected+1
	defer func() {
		r.LState, r.protected = outer, r.protected-1
		end()
	}()
	for i := range outer.GetTop() {
		thread.Push(outer.Get(i + 1))
	}
	if failure, ok := errors.AsType[*lua.ApiError](thread.PCall(outer.GetTop()-1, lua.MultRet, nil)); ok {
		return nil, failure.Object
	}
	for i := range thread.GetTop() {
		results = append(results, thread.Get(i+1))
	}
	return results, nil
}

func (r *run) xpcall(*lua.LState) int {
	handler := r.CheckFunction(2)
	r.SetTop(1)
	n := r.pcall(nil)
	if r.Get(-n) == lua.LFalse {
		r.Insert(handler, r.GetTop())
		r.LState.Call(1, 1)
	}
	return n
}
