// A closed-loop load generator on etcd's own Go client. etcd_client.py builds and drives it.
//
// It connects, writes the keys that the request needs, prints "ready" and starts when a line arrives on standard input.
// At the end it prints a Report as JSON. It exits as soon as standard input is closed, so it never outlives its parent.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/clientv3"
)

const (
	connectionsMax = 4  // clients; each has a connection to every endpoint and calls them round-robin
	loaders        = 64 // concurrent puts while the keys are written
	retryPause     = 10 * time.Millisecond
)

var (
	endpoints = flag.String("endpoints", "", "HOST:PORT, separated by commas")
	request   = flag.String("request", "put", "put, batch, get, cas, page or count")
	prefix    = flag.String("prefix", "", "prefix of all keys")
	keys      = flag.Int("keys", 1000, "number of keys")
	size      = flag.Int("value-bytes", 128, "length of a value")
	pageKeys  = flag.Int("page", 500, "keys in a page")
	callers   = flag.Int("callers", 1, "requests in flight")
	seed      = flag.Int64("seed", 1, "seed for choosing keys")
	duration  = flag.Duration("duration", time.Second, "duration of the load")
	timeout   = flag.Duration("timeout", 10*time.Second, "timeout of one request")
)

// Report holds times in seconds from the start of the load.
type Report struct {
	Started []float64 `json:"started,omitempty"` // of the requests that succeeded
	Ended   []float64 `json:"ended,omitempty"`
	Failed  []float64 `json:"failed,omitempty"`
	Reasons []string  `json:"reasons,omitempty"` // one for each of Failed
}

// errWrong marks a response that the store must not give. It ends the run.
var errWrong = errors.New("wrong response")

type caller struct {
	client   *clientv3.Client
	random   *rand.Rand
	value    string
	ownKey   string // the key of its compare-and-swaps
	revision int64  // the mod revision of ownKey; negative when unknown
}

func keyName(number int) string { return fmt.Sprintf("%s%08d", *prefix, number) }

func (c *caller) put(ctx context.Context) error {
	_, err := c.client.Put(ctx, keyName(c.random.Intn(*keys)), c.value)
	return err
}

// batchPuts is etcd's default limit for one transaction.
const batchPuts = 128

// batch puts consecutive keys in one transaction. No key may occur twice in it.
func (c *caller) batch(ctx context.Context) error {
	var puts []clientv3.Op
	for first := c.random.Intn(*keys); len(puts) < batchPuts && len(puts) < *keys; {
		puts = append(puts, clientv3.OpPut(keyName((first+len(puts))%*keys), c.value))
	}
	response, err := c.client.Txn(ctx).Then(puts...).Commit()
	if err == nil && len(response.Responses) != len(puts) {
		return fmt.Errorf("%w: %d responses to %d puts", errWrong, len(response.Responses), len(puts))
	}
	return err
}

func (c *caller) get(ctx context.Context) error {
	key := keyName(c.random.Intn(*keys))
	response, err := c.client.Get(ctx, key)
	if err == nil && (len(response.Kvs) != 1 || len(response.Kvs[0].Value) != *size) {
		return fmt.Errorf("%w: %s is missing or has another length", errWrong, key)
	}
	return err
}

// cas is the update of Kubernetes: compare the mod revision, then put, else get.
func (c *caller) cas(ctx context.Context) error {
	expected := c.revision
	c.revision = -1
	response, err := c.client.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(c.ownKey), "=", expected)).
		Then(clientv3.OpPut(c.ownKey, c.value)).
		Else(clientv3.OpGet(c.ownKey)).
		Commit()
	switch {
	case err != nil:
		return err
	case response.Succeeded:
		c.revision = response.Header.Revision
	case expected >= 0:
		return fmt.Errorf("%w: %s has one writer, whose comparison with %d failed", errWrong, c.ownKey, expected)
	default:
		c.revision = 0
		for _, found := range response.Responses[0].GetResponseRange().Kvs {
			c.revision = found.ModRevision
		}
	}
	return nil
}

// page reads a full page from a random key on. The response also counts the rest of the range.
func (c *caller) page(ctx context.Context) error {
	first := c.random.Intn(*keys - *pageKeys + 1)
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(*prefix))
	response, err := c.client.Get(ctx, keyName(first), end, clientv3.WithLimit(int64(*pageKeys)))
	if err == nil && (len(response.Kvs) != *pageKeys || response.Count != int64(*keys-first)) {
		return fmt.Errorf("%w: the page from key %d has %d of %d keys", errWrong, first, len(response.Kvs), response.Count)
	}
	return err
}

func (c *caller) count(ctx context.Context) error {
	response, err := c.client.Get(ctx, *prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err == nil && response.Count != int64(*keys) {
		return fmt.Errorf("%w: counted %d keys of %d", errWrong, response.Count, *keys)
	}
	return err
}

func withTimeout(call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	return call(ctx)
}

func exitOn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func inParallel(count int, work func(number int)) {
	var group sync.WaitGroup
	group.Add(count)
	for number := 0; number < count; number++ {
		go func(number int) {
			defer group.Done()
			work(number)
		}(number)
	}
	group.Wait()
}

// preload writes all keys, unless an earlier run has. The last key is written last and so marks a complete load.
func preload(client *clientv3.Client, value string) {
	loaded := false
	exitOn(withTimeout(func(ctx context.Context) error {
		response, err := client.Get(ctx, keyName(*keys-1))
		loaded = err == nil && len(response.Kvs) == 1
		return err
	}))
	if loaded {
		return
	}
	write := func(number int) {
		exitOn(withTimeout(func(ctx context.Context) error {
			_, err := client.Put(ctx, keyName(number), value)
			return err
		}))
	}
	inParallel(loaders, func(loader int) {
		for number := loader; number < *keys-1; number += loaders {
			write(number)
		}
	})
	write(*keys - 1)
}

func main() {
	flag.Parse()
	send, known := map[string]func(*caller, context.Context) error{
		"put": (*caller).put, "get": (*caller).get, "cas": (*caller).cas, "page": (*caller).page, "count": (*caller).count,
		"batch": (*caller).batch,
	}[*request]
	if !known {
		exitOn(fmt.Errorf("unknown request %q", *request))
	}
	start := make(chan struct{})
	go func() {
		input := bufio.NewReader(os.Stdin)
		if _, err := input.ReadString('\n'); err == nil {
			close(start)
			_, _ = io.Copy(io.Discard, input)
		}
		os.Exit(1)
	}()

	var clients []*clientv3.Client
	for len(clients) < *callers && len(clients) < connectionsMax {
		client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(*endpoints, ","), DialTimeout: *timeout})
		exitOn(err)
		clients = append(clients, client)
	}
	noise := make([]byte, *size)
	rand.New(rand.NewSource(*seed)).Read(noise)
	value := string(noise)
	if *request != "put" && *request != "cas" && *request != "batch" {
		preload(clients[0], value)
	}
	fmt.Println("ready")
	<-start

	began := time.Now()
	var report Report
	var lock sync.Mutex
	inParallel(*callers, func(number int) {
		c := &caller{clients[number%len(clients)], rand.New(rand.NewSource(*seed + int64(number))), value, keyName(number), -1}
		for started := time.Since(began); started < *duration; started = time.Since(began) {
			err := withTimeout(func(ctx context.Context) error { return send(c, ctx) })
			ended := time.Since(began)
			if errors.Is(err, errWrong) {
				exitOn(err)
			}
			lock.Lock()
			if err == nil {
				report.Started = append(report.Started, started.Seconds())
				report.Ended = append(report.Ended, ended.Seconds())
			} else {
				report.Failed = append(report.Failed, ended.Seconds())
				report.Reasons = append(report.Reasons, err.Error())
			}
			lock.Unlock()
			if err != nil {
				time.Sleep(retryPause)
			}
		}
	})
	exitOn(json.NewEncoder(os.Stdout).Encode(report))
}
