// The fan-out benchmark's load through etcd's client. It executes one "STEP COUNT" per line, as load.py does.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const (
	inFlight           = 32
	hotEvery           = 5
	keysPerTransaction = 100
	ttlSeconds         = 30
	stepTimeout        = 5 * time.Minute
)

var (
	ctx         = context.Background()
	clients     []*clientv3.Client
	quietKeys   []string
	hotWatches  int
	leases      int
	undelivered sync.WaitGroup
	holder      *concurrency.Mutex
	waiters     sync.WaitGroup
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func each(count int, work func(int)) {
	var next atomic.Int64
	var workers sync.WaitGroup
	workers.Add(inFlight)
	for worker := 0; worker < inFlight; worker++ {
		go func() {
			defer workers.Done()
			for i := int(next.Add(1)) - 1; i < count; i = int(next.Add(1)) - 1 {
				work(i)
			}
		}()
	}
	workers.Wait()
}

func client(i int) *clientv3.Client { return clients[i%len(clients)] }

func connect(count int) {
	clients = make([]*clientv3.Client, count)
	each(count, func(i int) {
		clients[i] = must(clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")}))
		must(clients[i].Get(ctx, "hot"))
	})
}

func watch(count int) {
	keys := make([]string, count)
	for i := range keys {
		if i%hotEvery == 0 {
			keys[i] = "hot"
			hotWatches++
		} else {
			keys[i] = fmt.Sprintf("quiet/%d/", i)
			quietKeys = append(quietKeys, keys[i])
		}
	}
	each(count, func(i int) { go consume(client(i*len(clients)/count).Watch(ctx, keys[i], clientv3.WithPrefix())) })
}

func consume(responses clientv3.WatchChan) {
	var version int64
	for response := range responses {
		check(response.Err())
		for _, event := range response.Events {
			if version++; event.Kv.Version != version {
				log.Panicf("%s: version %d instead of %d", event.Kv.Key, event.Kv.Version, version)
			}
			undelivered.Done()
		}
	}
	log.Panic("a watch ended")
}

func hot(count int) {
	for i := 0; i < count; i++ {
		undelivered.Add(hotWatches)
		must(client(0).Put(ctx, "hot", "value"))
		undelivered.Wait()
	}
}

func touch(int) {
	// The client retries reads but not writes, so reads wait until each server knows the leader.
	for range client(0).Endpoints() {
		must(client(0).Get(ctx, "hot"))
	}
	undelivered.Add(len(quietKeys))
	var puts []clientv3.Op
	for i, key := range quietKeys {
		if puts = append(puts, clientv3.OpPut(key, "value")); len(puts) == keysPerTransaction || i == len(quietKeys)-1 {
			must(client(0).Txn(ctx).Then(puts...).Commit())
			puts = nil
		}
	}
	hot(1)
}

func put(count int) {
	each(count, func(i int) { must(client(i).Put(ctx, fmt.Sprintf("other/%d", i), "value")) })
}

func lease(count int) {
	leases = count
	each(count, func(i int) {
		renewals := must(client(i).KeepAlive(ctx, must(client(i).Grant(ctx, ttlSeconds)).ID))
		go func() {
			for range renewals {
			}
			log.Panic("a lease was lost")
		}()
	})
}

func mutex(i int) *concurrency.Mutex {
	return concurrency.NewMutex(must(concurrency.NewSession(client(i), concurrency.WithTTL(ttlSeconds))), "lock")
}

func queue(count int) {
	leases += 1 + count
	holder = mutex(0)
	check(holder.Lock(ctx))
	waiters.Add(count)
	each(count, func(i int) {
		waiter := mutex(i + 1)
		go func() {
			check(waiter.Lock(ctx))
			check(waiter.Unlock(ctx))
			waiters.Done()
		}()
	})
	for must(client(0).Get(ctx, "lock", clientv3.WithPrefix(), clientv3.WithCountOnly())).Count <= int64(count) {
		time.Sleep(100 * time.Millisecond)
	}
}

func idle(seconds int) { time.Sleep(time.Duration(seconds) * time.Second) }

func unlock(int) {
	check(holder.Unlock(ctx))
	waiters.Wait()
}

func verify(int) {
	if len(must(client(0).Leases(ctx)).Leases) < leases {
		log.Panic("a lease has expired")
	}
}

func main() {
	steps := map[string]func(int){
		"connect": connect, "watch": watch, "hot": hot, "touch": touch, "put": put,
		"lease": lease, "queue": queue, "idle": idle, "unlock": unlock, "verify": verify,
	}
	for {
		var step string
		var count int
		if _, err := fmt.Scanln(&step, &count); err != nil {
			return
		}
		timer := time.AfterFunc(stepTimeout, func() { log.Fatalf("%s timed out", step) })
		steps[step](count)
		timer.Stop()
		fmt.Println("{}")
	}
}
