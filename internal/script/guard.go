package script

import (
	"fmt"
	"reflect"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
)

// A script is rewritten so that it calls a guard wherever the interpreter would allocate:
//
//	a .. b           concat(a, b)
//	{…}, function…   made({…}), made(function…)
//	{[k] = v}        {[key(k)] = v}
//	t[k] = v         slot(t, k)[true] = v
//
// Two more changes are for the interpreter's mistakes with numbers in texts, and with assignments to local variables:
//
//	a + b            number(a) + number(b), and so for the bounds of a loop
//	a, b = x, y      do local _1, _2 = x, y; a, b = _1, _2 end
//
// The guards are local variables whose names no script can spell.
const (
	guardConcat = "(concat)"
	guardMade   = "(made)"
	guardKey    = "(key)"
	guardSlot   = "(slot)"
	guardNumber = "(number)"
)

// About how many bytes things take.
const (
	valueBytes    = 32
	entryBytes    = 160
	functionBytes = 512
	tableBytes    = 2048 // with room for 32 entries
)

// maxDepth bounds how deeply a script is nested, because the compiler is recursive.
const maxDepth = 1000

// guarded returns a chunk that takes the guards, and returns the script as a function. It panics if the script is not accepted.
func guarded(body []ast.Stmt) []ast.Stmt {
	main := &ast.FunctionExpr{ParList: &ast.ParList{HasVargs: true}, Stmts: body}
	rewrite(reflect.ValueOf(main), 0)
	return []ast.Stmt{
		&ast.LocalAssignStmt{Names: []string{guardConcat, guardMade, guardKey, guardSlot, guardNumber}, Exprs: []ast.Expr{&ast.Comma3Expr{}}},
		&ast.ReturnStmt{Exprs: []ast.Expr{main}},
	}
}

// rewrite rewrites a part of a syntax tree, from the leaves up. By reflection it misses no kind of node.
func rewrite(v reflect.Value, depth int) {
	switch v.Kind() {
	case reflect.Interface:
		if depth > maxDepth {
			panic("chunk has too many syntax levels")
		}
		rewrite(v.Elem(), depth+1)
		if e, ok := v.Interface().(ast.Expr); ok {
			v.Set(reflect.ValueOf(guardExpression(e)))
		} else if s, ok := v.Interface().(*ast.AssignStmt); ok {
			v.Set(reflect.ValueOf(inTwoSteps(s)))
		}
	case reflect.Pointer:
		if !v.IsNil() {
			rewrite(v.Elem(), depth)
			guardNode(v.Interface())
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if !v.Type().Field(i).Anonymous {
				rewrite(v.Field(i), depth)
			}
		}
	case reflect.Slice:
		if block, ok := v.Interface().([]ast.Stmt); ok {
			v.Set(reflect.ValueOf(splitFunctions(block)))
		}
		for i := range v.Len() {
			rewrite(v.Index(i), depth)
		}
	}
}

// splitFunctions prepares the statements that define functions: a local one has to see itself although a guard is called with it,
// and one with a name is no expression.
func splitFunctions(block []ast.Stmt) (out []ast.Stmt) {
	for _, s := range block {
		switch s := s.(type) {
		case *ast.LocalAssignStmt:
			if len(s.Names) != 1 || len(s.Exprs) != 1 {
				break
			}
			if _, ok := s.Exprs[0].(*ast.FunctionExpr); ok {
				assign := &ast.AssignStmt{StmtBase: s.StmtBase, Lhs: []ast.Expr{&ast.IdentExpr{Value: s.Names[0]}}, Rhs: s.Exprs}
				out = append(out, &ast.LocalAssignStmt{StmtBase: s.StmtBase, Names: s.Names}, assign)
				continue
			}
		case *ast.FuncDefStmt:
			out = append(out, &ast.FuncCallStmt{StmtBase: s.StmtBase, Expr: callOf(guardMade, s)})
		}
		out = append(out, s)
	}
	return out
}

// inTwoSteps returns an assignment that computes all values before it changes a variable.
func inTwoSteps(s *ast.AssignStmt) ast.Stmt {
	values := &ast.LocalAssignStmt{StmtBase: s.StmtBase, Exprs: s.Rhs}
	s.Rhs = nil
	for i := range s.Lhs {
		name := fmt.Sprintf("(%d)", i)
		values.Names, s.Rhs = append(values.Names, name), append(s.Rhs, &ast.IdentExpr{Value: name})
	}
	return &ast.DoBlockStmt{StmtBase: s.StmtBase, Stmts: []ast.Stmt{values, s}}
}

// numbers guards expressions that have to be numbers.
func numbers(all ...*ast.Expr) {
	for _, e := range all {
		switch (*e).(type) {
		case nil, *ast.NumberExpr, *ast.ArithmeticOpExpr, *ast.UnaryMinusOpExpr, *ast.UnaryLenOpExpr:
		default:
			*e = callOf(guardNumber, *e, *e)
		}
	}
}

func guardExpression(e ast.Expr) ast.Expr {
	switch e := e.(type) {
	case *ast.StringConcatOpExpr:
		return callOf(guardConcat, e, e.Lhs, e.Rhs, &ast.NilExpr{}) // the last argument would have all its values
	case *ast.TableExpr, *ast.FunctionExpr:
		return callOf(guardMade, e, e)
	}
	return e
}

func guardNode(node any) {
	switch n := node.(type) {
	case *ast.ArithmeticOpExpr:
		numbers(&n.Lhs, &n.Rhs)
	case *ast.UnaryMinusOpExpr:
		numbers(&n.Expr)
	case *ast.NumberForStmt:
		numbers(&n.Init, &n.Limit, &n.Step)
	case *ast.NumberExpr:
		if decimal, ok := asNumber(lua.LString(n.Value)).(lua.LNumber); ok {
			n.Value = numberText(float64(decimal), 17)
		}
	case *ast.Field:
		if _, isName := n.Key.(*ast.StringExpr); n.Key != nil && !isName {
			n.Key = callOf(guardKey, n.Key, n.Key)
		}
	case *ast.AssignStmt:
		for _, target := range n.Lhs {
			if t, ok := target.(*ast.AttrGetExpr); ok {
				t.Object, t.Key = callOf(guardSlot, t, t.Object, t.Key), &ast.TrueExpr{}
			}
		}
	case *ast.FunctionExpr:
		if n.ParList.HasVargs { // one that does not use ... would get its arguments in a table
			n.Stmts = append([]ast.Stmt{&ast.LocalAssignStmt{Names: []string{"(first)"}, Exprs: []ast.Expr{&ast.Comma3Expr{}}}}, n.Stmts...)
		}
	}
}

func callOf(guard string, at ast.PositionHolder, args ...ast.Expr) ast.Expr {
	call := &ast.FuncCallExpr{Func: &ast.IdentExpr{Value: guard}, Args: args, AdjustRet: true}
	for _, e := range []ast.Expr{call, call.Func} {
		e.SetLine(at.Line())
		e.SetLastLine(at.LastLine())
	}
	return call
}

// pushGuards pushes the guards in the order in which guarded names them, and returns how many they are.
func (r *run) pushGuards() int {
	slots := r.CreateTable(0, 1)
	slots.RawSetString("__newindex", r.NewFunction(func(*lua.LState) int {
		at := r.CheckUserData(1).Value.([2]lua.LValue)
		r.chargeEntry(at[0], at[1])
		r.SetTable(at[0], at[1], r.Get(3))
		return 0
	}))
	guards := []func() lua.LValue{
		r.concat,
		func() lua.LValue {
			if t, ok := r.Get(1).(*lua.LTable); ok {
				r.charge(tableBytes)
				t.ForEach(func(_, _ lua.LValue) { r.charge(entryBytes) })
			} else {
				r.charge(functionBytes)
			}
			return r.Get(1)
		},
		func() lua.LValue {
			r.chargeEntry(nil, r.Get(1))
			return r.Get(1)
		},
		func() lua.LValue { return &lua.LUserData{Value: [2]lua.LValue{r.Get(1), r.Get(2)}, Metatable: slots} },
		func() lua.LValue { return asNumber(r.Get(1)) },
	}
	for _, guard := range guards {
		r.Push(r.function(guard))
	}
	return len(guards)
}

// chargeEntry charges for a key that is about to be set in a table. The interpreter fills an array up to the key.
func (r *run) chargeEntry(table, key lua.LValue) {
	filled := 0
	if t, ok := table.(*lua.LTable); ok {
		if t.RawGet(key) != lua.LNil {
			return
		}
		if r.GetMetaField(t, "__newindex") == lua.LNil {
			filled = t.Len()
		}
	}
	if n, ok := key.(lua.LNumber); ok && n >= 1 && n < lua.LNumber(lua.MaxArrayIndex) && n == lua.LNumber(int(n)) {
		r.charge(valueBytes * float64(max(int(n)-filled, 1)))
		return
	}
	r.charge(entryBytes)
}

// concat is the operator of Lua.
func (r *run) concat() lua.LValue {
	a, b := r.Get(1), r.Get(2)
	if lua.LVCanConvToString(a) && lua.LVCanConvToString(b) {
		x, y := toText(a), toText(b)
		r.charge(float64(len(x) + len(y) + valueBytes))
		return lua.LString(x + y)
	}
	for _, v := range []lua.LValue{a, b} {
		if method := r.GetMetaField(v, "__concat"); method != lua.LNil {
			r.Push(method)
			r.Push(a)
			r.Push(b)
			r.LState.Call(2, 1)
			return r.Get(-1)
		}
	}
	if lua.LVCanConvToString(a) {
		a = b
	}
	r.RaiseError("attempt to concatenate a %s value", a.Type())
	return nil
}
