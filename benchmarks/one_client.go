// Prints the median time of one operation of etcd's Go client.
//
// Run it as: one_client OPERATION LEADER FOLLOWER. one_client.py does the same with
// hraftd's client.
package main

import (
	"context"
	"fmt"
	"os"
	"sort"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const (
	requests = 200
	// The pause before each event makes it a lone change.
	events, pause = 40, 15 * time.Millisecond
	// The clients that compete for a lock, how often each takes it, and for how long.
	contenders, turns, hold = 4, 10, 20 * time.Millisecond
)

var (
	ctx   = context.Background()
	value = strings.Repeat("x", 100)
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](result T, err error) T {
	check(err)
	return result
}

func connect(address string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: []string{address}}))
}

func repeat(count int, pause time.Duration, operation func()) (times []time.Duration) {
	for len(times) < count {
		time.Sleep(pause)
		began := time.Now()
		operation()
		times = append(times, time.Since(began))
	}
	return times
}

func handovers(address string) (gaps []time.Duration) {
	// The lock under test protects these, but Go's memory model does not know that.
	var guard sync.Mutex
	var released time.Time
	var running sync.WaitGroup
	for i := 0; i < contenders; i++ {
		session := must(concurrency.NewSession(connect(address)))
		defer session.Close()
		lock := concurrency.NewMutex(session, "contended")
		running.Add(1)
		go func() {
			defer running.Done()
			for turn := 0; turn < turns; turn++ {
				check(lock.Lock(ctx))
				guard.Lock()
				if !released.IsZero() {
					gaps = append(gaps, time.Since(released))
				}
				time.Sleep(hold)
				released = time.Now()
				guard.Unlock()
				check(lock.Unlock(ctx))
			}
		}()
	}
	running.Wait()
	return gaps
}

func measure(operation, leader, follower string) []time.Duration {
	client := connect(leader)
	put := func() { must(client.Put(ctx, "one", value)) }
	put()
	switch operation {
	case "write":
		return repeat(requests, 0, put)
	case "read":
		return repeat(requests, 0, func() { _ = must(client.Get(ctx, "one")).Kvs[0] })
	case "lock":
		session := must(concurrency.NewSession(client))
		defer session.Close()
		lock := concurrency.NewMutex(session, "lock")
		return repeat(requests, 0, func() {
			check(lock.Lock(ctx))
			check(lock.Unlock(ctx))
		})
	case "event":
		watch := connect(follower).Watch(ctx, "event", clientv3.WithCreatedNotify())
		<-watch
		return repeat(events, pause, func() {
			must(client.Put(ctx, "event", value))
			_ = (<-watch).Events[0]
		})
	case "handover":
		return handovers(follower)
	}
	panic("unknown operation " + operation)
}

func main() {
	times := measure(os.Args[1], os.Args[2], os.Args[3])
	sort.Slice(times, func(a, b int) bool { return times[a] < times[b] })
	fmt.Printf("figures {\"seconds\": %g}\n", times[len(times)/2].Seconds())
}
