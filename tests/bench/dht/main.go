// Runs many DHT servers of go-libp2p on loopback, for the benchmarks. It prints the address of the first one, and then
// answers each line of its input with one line:
//
//	count            the keys that any server has stored, and those that all of their 20 closest servers have stored
//	connect ADDRESS  the number of servers that have connected to a node
package main

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"

	ds "github.com/ipfs/go-datastore"
	"github.com/libp2p/go-libp2p"
	dht "github.com/libp2p/go-libp2p-kad-dht"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/peerstore"
	"github.com/libp2p/go-libp2p/p2p/transport/tcp"
)

const closest = 20

// tally has a bit for each of the closest servers of each key.
type tally struct {
	sync.Mutex
	servers []uint64
	keys    map[uint64]uint32
}

// store counts the records of one server instead of keeping them, because they would not fit into memory.
type store struct {
	*ds.NullDatastore
	tally    *tally
	position uint64
}

func position(key []byte) uint64 {
	hash := sha256.Sum256(key)
	return binary.BigEndian.Uint64(hash[:])
}

// Put gets keys of the form /providers/<key>/<provider>.
func (s store) Put(_ context.Context, name ds.Key, _ []byte) error {
	key, err := base32.StdEncoding.WithPadding(base32.NoPadding).DecodeString(name.List()[1])
	if err != nil || len(key) == 1 {
		return err
	}
	target, rank := position(key), 0
	for _, other := range s.tally.servers {
		if other^target < s.position^target {
			rank++
		}
	}
	s.tally.Lock()
	defer s.tally.Unlock()
	s.tally.keys[target] |= 1 << min(rank, closest)
	return nil
}

func (s store) Batch(context.Context) (ds.Batch, error) {
	return ds.NewBasicBatch(s), nil
}

func (t *tally) count() (stored, complete int) {
	t.Lock()
	defer t.Unlock()
	const all = 1<<closest - 1
	for _, servers := range t.keys {
		if servers&all == all {
			complete++
		}
	}
	return len(t.keys), complete
}

// flush makes the servers store the records that they hold back until they have 256. The store ignores the fillers.
func flush(servers []*dht.IpfsDHT) {
	for _, server := range servers {
		for filler := range 256 {
			_ = server.ProviderStore().AddProvider(context.Background(), []byte{byte(filler)}, peer.AddrInfo{ID: server.PeerID()})
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func start(count int, records *tally) []*dht.IpfsDHT {
	var servers []*dht.IpfsDHT
	for range count {
		host := must(libp2p.New(
			libp2p.Transport(tcp.NewTCPTransport),
			libp2p.ListenAddrStrings("/ip4/127.0.0.1/tcp/0"),
			libp2p.ResourceManager(&network.NullResourceManager{}),
			libp2p.DisableMetrics(),
		))
		own := store{ds.NewNullDatastore(), records, position([]byte(host.ID()))}
		records.servers = append(records.servers, own.position)
		servers = append(servers, must(dht.New(host, dht.Mode(dht.ModeServer), dht.DisableAutoRefresh(), dht.ProviderDatastore(own))))
	}
	// Each table takes as many servers as its buckets have room for.
	for _, server := range servers {
		for _, other := range servers {
			if other != server {
				server.Host().Peerstore().AddAddrs(other.PeerID(), other.Host().Addrs(), peerstore.PermanentAddrTTL)
				_, _ = server.RoutingTable().TryAddPeer(other.PeerID(), true, false)
			}
		}
	}
	return servers
}

func main() {
	count := flag.Int("servers", 200, "number of servers")
	flag.Parse()
	records := &tally{keys: map[uint64]uint32{}}
	servers := start(*count, records)
	fmt.Printf("%s/p2p/%s\n", servers[0].Host().Addrs()[0], servers[0].PeerID())
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		address, isConnect := strings.CutPrefix(lines.Text(), "connect ")
		if !isConnect {
			flush(servers)
			fmt.Println(records.count())
			continue
		}
		node, connected := must(peer.AddrInfoFromString(address)), 0
		for _, server := range servers {
			if server.Host().Connect(context.Background(), *node) == nil {
				connected++
			}
		}
		fmt.Println(connected)
	}
}
