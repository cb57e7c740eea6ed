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
	warmUpReads  = 6
	pollInterval = 10 * time.Millisecond
)

type failure struct {
	Client int    `json:"client"`
	Error  string `json:"error"`
	// When the call began, in seconds since 1970.
	Began float64 `json:"began"`
}

type worker struct {
	client *clientv3.Client
	lock   *concurrency.Mutex
	// The number of acknowledged puts, the revision of the last one, and that of each watch's last event.
	puts, written, busy, quiet atomic.Int64
}

var (
	ctx          = context.Background()
	ttlSeconds   = flag.Int("ttl", 15, "the leases' time to live, in seconds")
	timeout      = flag.Duration("timeout", 2*time.Minute, "how long a verification may take")
	putsPerCheck = flag.Int64("puts", 12, "the puts of each client that a verification waits for")
	clientCount  = flag.Int("clients", 6, "the number of clients")
	writerCount  = flag.Int("writers", 6, "how many of them put")
	putInterval  = flag.Duration("interval", 10*time.Millisecond, "the pause between two puts of a client")
	needsLeader  = flag.Bool("require-leader", false, "every second client asks for a leader in all that it does")
	ownUsers     = flag.Bool("own-users", false, "append each client's number to the user's name")
	readsBack    = flag.Bool("read-back", false, "read each put back, with a get or a transaction")
	failures     = []failure{}
	failuresMu   sync.Mutex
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

func contextOf(number int) context.Context {
	if *needsLeader && number%2 == 0 {
		return clientv3.WithRequireLeader(ctx)
	}
	return ctx
}

func start(number int, config clientv3.Config) *worker {
	ctx := contextOf(number)
	w := &worker{client: must(clientv3.New(config))}
	// The client is connected to all servers by the end of these reads, so its streams spread over them.
	for i := 0; i < warmUpReads+number%warmUpReads; i++ {
		must(w.client.Get(ctx, "app/quiet"))
	}
	go consume(w.client.Watch(ctx, "app/busy/", clientv3.WithPrefix()), &w.busy)
	go consume(w.client.Watch(ctx, "app/quiet"), &w.quiet)
	session := must(concurrency.NewSession(w.client, concurrency.WithTTL(*ttlSeconds), concurrency.WithContext(ctx)))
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

// The transaction's read is served from the history after its write, as that of Kubernetes's updates is.
func (w *worker) readBack(ctx context.Context, key string, revision int64) error {
	op := clientv3.OpGet(key)
	if revision%2 == 0 {
		op = clientv3.OpTxn(nil, []clientv3.Op{op, clientv3.OpPut("app/unwatched", "")}, nil)
	}
	response, err := w.client.Do(ctx, op)
	if err != nil {
		return err
	}
	got := response.Get()
	if op.IsTxn() {
		got = (*clientv3.GetResponse)(response.Txn().Responses[0].GetResponseRange())
	}
	if got.Kvs[0].ModRevision < revision {
		log.Panicf("a stale read after revision %d: %v", revision, got)
	}
	return nil
}

func (w *worker) write(number int) {
	ctx, key := contextOf(number), fmt.Sprintf("app/busy/%d", number)
	for ; ; time.Sleep(*putInterval) {
		began := time.Now()
		response, err := w.client.Put(ctx, key, "value")
		if err == nil && *readsBack {
			began = time.Now()
			err = w.readBack(ctx, key, response.Header.Revision)
		}
		if err != nil {
			failuresMu.Lock()
			failures = append(failures, failure{number, err.Error(), float64(began.UnixMicro()) / 1e6})
			failuresMu.Unlock()
			continue
		}
		w.written.Store(response.Header.Revision)
		w.puts.Add(1)
	}
}

func await(counter *atomic.Int64, least int64) {
	for counter.Load() < least {
		time.Sleep(pollInterval)
	}
}

func verify(workers []*worker) {
	before := make([]int64, len(workers))
	for i, w := range workers {
		before[i] = w.puts.Load()
	}
	for i, w := range workers[:*writerCount] {
		await(&w.puts, before[i]+*putsPerCheck)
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
		timer := time.AfterFunc(*timeout, func() { log.Panic("timed out waiting for puts or events") })
		if endpoints != strings.Join(config.Endpoints, ",") {
			config.Endpoints = strings.Split(endpoints, ",")
			for _, w := range workers {
				w.client.SetEndpoints(config.Endpoints...)
			}
		}
		if workers == nil {
			for i := 0; i < *clientCount; i++ {
				own := config
				if *ownUsers {
					own.Username += fmt.Sprint(i)
				}
				workers = append(workers, start(i, own))
			}
			for i, w := range workers[:*writerCount] {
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
