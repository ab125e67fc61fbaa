package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/hibiken/asynq"
	"golang.org/x/sync/errgroup"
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
	if args[0] != "produce" {
		return asynqBacklog(server, args[0])
	}
	for c, lines := asynq.NewClient(server), bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println("job", lines.Text()) {
		if _, err := c.Enqueue(asynq.NewTask("note", lines.Bytes())); err != nil {
			return err
		}
	}
	return nil
}

// asynqBacklog plays a role of queues_backlog.go.
func asynqBacklog(server asynq.RedisClientOpt, role string) (err error) {
	fmt.Println("job begins")
	inspector := asynq.NewInspector(server)
	switch role {
	case "fill":
		server.PoolSize = 128
		c, payload := asynq.NewClient(server), make([]byte, 1000)
		rand.Read(payload)
		var producers errgroup.Group
		producers.SetLimit(server.PoolSize)
		jobs, _ := strconv.Atoi(os.Getenv("JOBS"))
		for range jobs {
			producers.Go(func() error {
				_, err := c.Enqueue(asynq.NewTask("note", payload), asynq.ProcessIn(time.Hour))
				return err
			})
		}
		err = producers.Wait()
	case "due":
		_, err = inspector.RunAllScheduledTasks("default")
	default:
		_, err = inspector.DeleteAllPendingTasks("default")
	}
	if err != nil {
		return err
	}
	info, err := inspector.GetQueueInfo("default")
	if err == nil {
		fmt.Println("job", info.Pending)
	}
	return err
}
