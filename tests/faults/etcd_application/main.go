// An application on etcd's stock client, with no retries of its own. Each of its clients puts, has a busy and a quiet
// watch, keeps a lease alive and holds a lock. For each line of input, which names the current endpoints, it verifies
// all of them and prints the puts that failed since the last line. Any other failure ends the program.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/pkg/transport"
)

const (
	clientCount  = 6
	putsPerCheck = 12
	putInterval  = 10 * time.Millisecond
	timeout      = 2 * time.Minute
)

type failure struct {
	Client int    `json:"client"`
	Error  string `json:"error"`
}

type worker struct {
	client *clientv3.Client
	lock   *concurrency.Mutex
	// The number of acknowledged puts, the revision of the last one, and that of each watch's last event.
	puts, written, busy, quiet atomic.Int64
}

var (
	ctx        = context.Background()
	ttlSeconds = flag.Int("ttl", 15, "the leases' time to live, in seconds")
	failures   = []failure{}
	failuresMu sync.Mutex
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

func start(number int, config clientv3.Config) *worker {
	w := &worker{client: must(clientv3.New(config))}
	// The client is connected to all servers by the end of these reads, so its streams spread over them.
	for i := 0; i < clientCount+number; i++ {
		must(w.client.Get(ctx, "app/quiet"))
	}
	go consume(w.client.Watch(ctx, "app/busy/", clientv3.WithPrefix()), &w.busy)
	go consume(w.client.Watch(ctx, "app/quiet"), &w.quiet)
	session := must(concurrency.NewSession(w.client, concurrency.WithTTL(*ttlSeconds)))
	go func() {
		<-session.Done()
		log.Panic("a lease was lost")
	}()
	w.lock = concurrency.NewMutex(session, fmt.Sprintf("app/lock/%d", number))
	check(w.lock.Lock(ctx))
	return w
}

// Each put raises its key's version by one, so the versions reveal a missed or repeated event.
func consume(responses clientv3.WatchChan, reached *atomic.Int64) {
	versions := map[string]int64{}
	for response := range responses {
		check(response.Err())
		for _, event := range response.Events {
			key := string(event.Kv.Key)
			if versions[key]++; event.Kv.Version != versions[key] || event.Kv.ModRevision <= reached.Load() {
				log.Panicf("expected version %d after revision %d, got %v", versions[key], reached.Load(), event.Kv)
			}
			reached.Store(event.Kv.ModRevision)
		}
	}
	log.Panic("a watch ended")
}

func (w *worker) write(number int) {
	for ; ; time.Sleep(putInterval) {
		response, err := w.client.Put(ctx, fmt.Sprintf("app/busy/%d", number), "value")
		if err != nil {
			failuresMu.Lock()
			failures = append(failures, failure{number, err.Error()})
			failuresMu.Unlock()
			continue
		}
		w.written.Store(response.Header.Revision)
		w.puts.Add(1)
	}
}

func await(counter *atomic.Int64, least int64) {
	for counter.Load() < least {
		time.Sleep(putInterval)
	}
}

func verify(workers []*worker) {
	var before [clientCount]int64
	for i, w := range workers {
		before[i] = w.puts.Load()
	}
	for i, w := range workers {
		await(&w.puts, before[i]+putsPerCheck)
	}
	marker := must(workers[0].client.Put(ctx, "app/quiet", "value")).Header.Revision
	for _, w := range workers {
		await(&w.busy, w.written.Load())
		await(&w.quiet, marker)
		if !must(w.client.Txn(ctx).If(w.lock.IsOwner()).Commit()).Succeeded {
			log.Panic("a lock was lost")
		}
	}
}

func main() {
	var config clientv3.Config
	var files transport.TLSInfo
	flag.StringVar(&files.TrustedCAFile, "ca", "", "the CA's certificate")
	flag.StringVar(&files.CertFile, "certificate", "", "the client's certificate")
	flag.StringVar(&files.KeyFile, "key", "", "its key")
	flag.StringVar(&config.Username, "user", "", "the user")
	flag.StringVar(&config.Password, "password", "", "the user's password")
	flag.Parse()
	if files.TrustedCAFile != "" {
		config.TLS = must(files.ClientConfig())
	}
	var workers []*worker
	for {
		var endpoints string
		if _, err := fmt.Scanln(&endpoints); err != nil {
			return
		}
		timer := time.AfterFunc(timeout, func() { log.Panic("timed out waiting for puts or events") })
		if endpoints != strings.Join(config.Endpoints, ",") {
			config.Endpoints = strings.Split(endpoints, ",")
			for _, w := range workers {
				w.client.SetEndpoints(config.Endpoints...)
			}
		}
		if workers == nil {
			for i := 0; i < clientCount; i++ {
				workers = append(workers, start(i, config))
			}
			for i, w := range workers {
				go w.write(i)
			}
		}
		verify(workers)
		timer.Stop()
		failuresMu.Lock()
		check(json.NewEncoder(os.Stdout).Encode(failures))
		failures = failures[:0]
		failuresMu.Unlock()
	}
}
