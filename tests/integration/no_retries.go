// Uses etcd's Go client until it is interrupted, and prints each call that fails.
//
// Usage: no_retries CA CERTIFICATE KEY ENDPOINT...
//
// The client never repeats a put or a transaction that may have reached a node. It does
// resume its watch and its renewals, as it must when a member of etcd stops.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/pkg/transport"
)

const writers = 8

func report(what string, err error) {
	if err != nil {
		fmt.Println("FAILED:", what, err)
	}
}

func main() {
	files := transport.TLSInfo{TrustedCAFile: os.Args[1], CertFile: os.Args[2], KeyFile: os.Args[3]}
	tls, err := files.ClientConfig()
	report("TLS", err)
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[4:], TLS: tls})
	report("connect", err)
	ctx := context.Background()
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	report("lease", err)
	lock := concurrency.NewMutex(session, "lock")
	report("lock", lock.Lock(ctx))
	watch := client.Watch(ctx, "key", clientv3.WithRev(lock.Header().Revision))
	interrupted := make(chan os.Signal, 1)
	signal.Notify(interrupted, os.Interrupt)
	fmt.Println("started")

	var puts atomic.Int64
	var isDone atomic.Bool
	var running sync.WaitGroup
	for i := 0; i < writers; i++ {
		running.Add(1)
		go func() {
			defer running.Done()
			for !isDone.Load() {
				_, err := client.Put(ctx, "key", "value")
				report("put", err)
				if err == nil {
					puts.Add(1)
				}
				// The client would repeat a plain read.
				read, err := client.Txn(ctx).If(lock.IsOwner()).Commit()
				if err == nil && !read.Succeeded {
					err = fmt.Errorf("the lock is lost")
				}
				report("read", err)
			}
		}()
	}
	<-interrupted
	isDone.Store(true)
	running.Wait()

	for version := int64(0); version < puts.Load(); {
		response, isOpen := <-watch
		if !isOpen || response.Err() != nil {
			report("watch", fmt.Errorf("ended: %v", response.Err()))
			return
		}
		for _, event := range response.Events {
			if version++; event.Kv.Version != version {
				report("watch", fmt.Errorf("version %d, not %d", event.Kv.Version, version))
				return
			}
		}
	}
	fmt.Println("puts:", puts.Load())
}
