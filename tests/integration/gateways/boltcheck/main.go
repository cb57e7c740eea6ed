// Checks database files with bbolt itself. For each file it prints the item count, tree depth and SHA-256 of the
// bucket "key". Then it replaces the last and the first item, which rebalances the edges of the tree, and checks again.
package main

import (
	"crypto/sha256"
	"fmt"
	"log"
	"os"

	bolt "go.etcd.io/bbolt"
)

func main() {
	for _, path := range os.Args[1:] {
		if err := exercise(path); err != nil {
			log.Fatalf("%s: %v", path, err)
		}
	}
}

func exercise(path string) error {
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true})
	if err != nil {
		return err
	}
	defer db.Close()
	for _, step := range []func() error{
		func() error { return db.View(check) },
		func() error { return db.View(summarize) },
		func() error { return db.Update(replaceEdges) },
		func() error { return db.View(check) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func check(tx *bolt.Tx) (first error) {
	for err := range tx.Check() {
		if first == nil {
			first = err
		}
	}
	return first
}

// Each value is looked up by its key, so that the keys in the branch pages are used too.
func summarize(tx *bolt.Tx) error {
	bucket, digest, count := tx.Bucket([]byte("key")), sha256.New(), 0
	err := bucket.ForEach(func(key, _ []byte) error {
		digest.Write(key)
		digest.Write(bucket.Get(key))
		count++
		return nil
	})
	fmt.Printf("%d %d %x\n", count, bucket.Stats().Depth, digest.Sum(nil))
	return err
}

func replaceEdges(tx *bolt.Tx) error {
	bucket := tx.Bucket([]byte("key"))
	first, _ := bucket.Cursor().First()
	last, _ := bucket.Cursor().Last()
	if first == nil {
		return nil
	}
	// An empty leaf is simply removed. One that is left underfull is merged with a sibling, which must exist.
	for _, key := range [][]byte{last, first} {
		if err := bucket.Put(append(append([]byte{}, key...), 0), nil); err != nil {
			return err
		}
		if err := bucket.Delete(key); err != nil {
			return err
		}
	}
	return nil
}
