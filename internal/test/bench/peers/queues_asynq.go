package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"time"

	"github.com/hibiken/asynq"
)

// asynqCommand is the first argument with which this program is one for job queues: see jobPrograms.
const asynqCommand = "asynq"

func runAsynq(_ context.Context, args []string) error {
	server := asynq.RedisClientOpt{Addr: "127.0.0.1:" + args[1]}
	if args[0] == "work" {
		soon := func(int, error, *asynq.Task) time.Duration { return time.Second }
		return asynq.NewServer(server, asynq.Config{Concurrency: 2, RetryDelayFunc: soon}).Run(asynq.HandlerFunc(func(_ context.Context, t *asynq.Task) error {
			_, err := fmt.Printf("job %s\n", t.Payload())
			return err
		}))
	}
	for c, lines := asynq.NewClient(server), bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println("job", lines.Text()) {
		if _, err := c.Enqueue(asynq.NewTask("note", lines.Bytes())); err != nil {
			return err
		}
	}
	return nil
}
