// Locks, elections and fragmented watches on etcd's stock client. Each line of input is a command,
// "VERB ENDPOINT LEASE TIMEOUT", and each line of output is its result in JSON.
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
	name          = "job"
	watchedKeys   = 3000
	proclamations = 100
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func acquire(ctx context.Context, client *clientv3.Client, verb string, lease int64) (err error) {
	connection := client.ActiveConnection()
	switch verb {
	case "lock":
		_, err = v3lockpb.NewLockClient(connection).Lock(ctx, &v3lockpb.LockRequest{Name: []byte(name), Lease: lease})
	case "campaign":
		request := &v3electionpb.CampaignRequest{Name: []byte(name), Lease: lease}
		_, err = v3electionpb.NewElectionClient(connection).Campaign(ctx, request)
	case "mutex":
		session := must(concurrency.NewSession(client, concurrency.WithLease(clientv3.LeaseID(lease))))
		err = concurrency.NewMutex(session, name).Lock(ctx)
	}
	return err
}

// observe proclaims values concurrently, and returns how many of them an observer received.
func observe(ctx context.Context, client *clientv3.Client, lease int64) int {
	elections := v3electionpb.NewElectionClient(client.ActiveConnection())
	leader := must(elections.Campaign(ctx, &v3electionpb.CampaignRequest{Name: []byte("chief"), Lease: lease})).Leader
	stream := must(elections.Observe(ctx, &v3electionpb.LeaderRequest{Name: leader.Name}))
	must(stream.Recv())
	for number := 0; number < proclamations; number++ {
		go elections.Proclaim(ctx, &v3electionpb.ProclaimRequest{Leader: leader, Value: []byte(fmt.Sprint(number))})
	}
	received := 1
	for must(stream.Recv()).Kv.Version <= proclamations {
		received++
	}
	return received
}

// watch deletes many keys at once, and returns how many deletions each of three watches on one stream received.
func watch(ctx context.Context, client *clientv3.Client) (received [3]int) {
	for first := 0; first < watchedKeys; first += 100 {
		var puts []clientv3.Op
		for number := first; number < first+100; number++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("a/", number), ""))
		}
		must(client.Txn(ctx).Then(puts...).Commit())
	}
	prefix := clientv3.WithPrefix()
	if must(client.Get(ctx, "a/", prefix)).Kvs[0].Value != nil {
		log.Panic("an empty value is not nil")
	}
	watches := []clientv3.WatchChan{
		client.Watch(ctx, "a/", prefix, clientv3.WithFragment()),
		client.Watch(ctx, "a/", prefix, clientv3.WithFragment()),
		client.Watch(ctx, "a/", prefix),
	}
	must(client.Delete(ctx, "a/", prefix))
	for index, responses := range watches {
		received[index] = len((<-responses).Events)
	}
	return received
}

func main() {
	output := json.NewEncoder(os.Stdout)
	for {
		var verb, endpoint, timeout string
		var lease int64
		if _, err := fmt.Scanln(&verb, &endpoint, &lease, &timeout); err != nil {
			return
		}
		client := must(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}}))
		ctx, cancel := context.WithTimeout(context.Background(), must(time.ParseDuration(timeout)))
		switch verb {
		case "observe":
			output.Encode(observe(ctx, client, lease))
		case "watch":
			output.Encode(watch(ctx, client))
		default:
			output.Encode(acquire(ctx, client, verb, lease) == nil)
		}
		cancel()
	}
}
