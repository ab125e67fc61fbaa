package crossing

import (
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// The observed rows are those of a round, and a program must get their time whether it is observed or not.

func (o *observed) Slew() hlc.Slew { return o.Rows.(engine.Slewed).Slew() }

func (o *observed) Now() (int64, error) { return o.Rows.(engine.Timed).Now() }
