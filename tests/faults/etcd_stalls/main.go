// Leases, mutexes and a standby on etcd's stock client. Each line of input is a command, "VERB ENDPOINT NUMBER", and
// each line of output is its result in JSON. The arguments are a user and a password, if the cluster needs them.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
)

const (
	ttlSeconds = 24
	spacing    = 100 * time.Millisecond
)

var (
	ctx      = context.Background()
	outcomes = make(chan error)
	started  = 0
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func start(call func() error) {
	started++
	go func() { outcomes <- call() }()
}

// keepLeases spreads the leases' renewals evenly.
func keepLeases(client *clientv3.Client, count int64) {
	for number := int64(0); number < count; number++ {
		time.Sleep(ttlSeconds * time.Second / 3 / time.Duration(count))
		responses := must(client.KeepAlive(ctx, must(client.Grant(ctx, ttlSeconds)).ID))
		go func() {
			for range responses {
			}
		}()
	}
}

// contend starts calls that must read after they have written, for one second.
func contend(client *clientv3.Client, session *concurrency.Session) {
	for number := 0; number < 10; number++ {
		name := fmt.Sprint("free/", number)
		start(func() error { return concurrency.NewMutex(session, name+"/mutex").Lock(ctx) })
		start(func() error {
			request := &v3lockpb.LockRequest{Name: []byte(name + "/lock"), Lease: int64(session.Lease())}
			_, err := v3lockpb.NewLockClient(client.ActiveConnection()).Lock(ctx, request)
			return err
		})
		start(func() error {
			_, err := client.Txn(ctx).Then(clientv3.OpPut("counted", ""), clientv3.OpGet("counted")).Commit()
			return err
		})
		time.Sleep(spacing)
	}
}

func main() {
	var config clientv3.Config
	if len(os.Args) > 1 {
		config.Username, config.Password = os.Args[1], os.Args[2]
	}
	var client *clientv3.Client
	var session *concurrency.Session
	for {
		var verb, endpoint string
		var number int64
		if _, err := fmt.Scanln(&verb, &endpoint, &number); err != nil {
			return
		}
		failures := []string{}
		switch verb {
		case "connect":
			config.Endpoints = []string{endpoint}
			client = must(clientv3.New(config))
		case "session":
			session = must(concurrency.NewSession(client, concurrency.WithTTL(600)))
		case "leases":
			keepLeases(client, number)
		case "contend":
			contend(client, session)
		case "campaign":
			elections := v3electionpb.NewElectionClient(client.ActiveConnection())
			start(func() error {
				_, err := elections.Campaign(ctx, &v3electionpb.CampaignRequest{Name: []byte("chief"), Lease: number})
				return err
			})
		case "wait":
			for ; started > 0; started-- {
				if err := <-outcomes; err != nil {
					failures = append(failures, err.Error())
				}
			}
		}
		json.NewEncoder(os.Stdout).Encode(failures)
	}
}
