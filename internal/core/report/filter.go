package report

import (
	"errors"
	"fmt"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Short names for the conditions that combine others.
const (
	opAll = kvv1.ReportComparison_REPORT_COMPARISON_ALL
	opAny = kvv1.ReportComparison_REPORT_COMPARISON_ANY
	opNot = kvv1.ReportComparison_REPORT_COMPARISON_NOT
)

// filter is a condition on one field, or a combination of other filters.
type filter struct {
	// condition has only its comparison in a combination.
	condition
	operands []filter
}

func (f *filter) holds(v *recordView) bool {
	switch f.comparison {
	case opNot:
		return !f.operands[0].holds(v)
	case opAll, opAny:
		decisive := f.comparison == opAny
		for i := range f.operands {
			if f.operands[i].holds(v) == decisive {
				return decisive
			}
		}
		return !decisive
	}
	return f.condition.holds(v.value(f.field))
}

func (q *Query) compileWhere(where []*kvv1.ReportCondition) error {
	q.where.comparison = opAll
	if n := countConditions(where); n > MaxConditions {
		return fmt.Errorf("where: %d conditions: the limit is %d", n, MaxConditions)
	}
	for i, in := range where {
		f, err := q.compileFilter(in)
		if err != nil {
			return fmt.Errorf("condition %d: %w", i+1, err)
		}
		q.where.operands = append(q.where.operands, f)
	}
	q.keys = q.keys.intersect(q.where.keys())
	return nil
}

func countConditions(conditions []*kvv1.ReportCondition) int {
	n := len(conditions)
	for _, c := range conditions {
		n += countConditions(c.GetOperands())
	}
	return n
}

func (q *Query) compileFilter(in *kvv1.ReportCondition) (filter, error) {
	f := filter{condition: condition{comparison: in.GetComparison()}}
	combines := f.comparison == opAll || f.comparison == opAny || f.comparison == opNot
	switch {
	case combines != (len(in.GetOperands()) > 0):
		return f, errors.New("ALL, ANY and NOT need operands, and other comparisons have none")
	case f.comparison == opNot && len(in.GetOperands()) > 1:
		return f, errors.New("NOT has one operand")
	case !combines:
		c, err := q.compileCondition(in)
		return filter{condition: c}, err
	}
	for _, operand := range in.GetOperands() {
		compiled, err := q.compileFilter(operand)
		if err != nil {
			return f, err
		}
		f.operands = append(f.operands, compiled)
	}
	return f, nil
}
