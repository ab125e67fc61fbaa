package process

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestAStopThatHangsEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for stopTakes, hangs := range map[time.Duration]bool{59 * time.Second: false, 61 * time.Second: true} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			err := endInTime(ctx, time.Minute, func() error {
				<-ctx.Done()
				time.Sleep(stopTakes)
				return nil
			})
			if (err != nil && strings.Contains(err.Error(), "has not finished within 1m")) != hangs {
				t.Errorf("a stop of %s: %v", stopTakes, err)
			}
			cancel()
			time.Sleep(time.Minute) // the server ends
		}
	})
}
