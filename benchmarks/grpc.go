// The load generator for etcd's gRPC API.
//
// Its clients share a few connections, and each waits for a response before it sends its
// next request. grpc.py compiles this file, and writes the settings to standard input.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The parts of etcd's messages that are used here, with the field numbers of its
// rpc.proto. Other fields of a response are skipped.

type putRequest struct {
	Key   []byte `protobuf:"bytes,1,opt,name=key,proto3"`
	Value []byte `protobuf:"bytes,2,opt,name=value,proto3"`
	Lease int64  `protobuf:"varint,3,opt,name=lease,proto3"`
}

type putResponse struct{}

type rangeRequest struct {
	Key          []byte `protobuf:"bytes,1,opt,name=key,proto3"`
	RangeEnd     []byte `protobuf:"bytes,2,opt,name=rangeend,proto3"`
	Limit        int64  `protobuf:"varint,3,opt,name=limit,proto3"`
	Serializable bool   `protobuf:"varint,7,opt,name=serializable,proto3"`
}

type rangeResponse struct {
	Kvs [][]byte `protobuf:"bytes,2,rep,name=kvs,proto3"`
}

type deleteRequest struct {
	Key []byte `protobuf:"bytes,1,opt,name=key,proto3"`
}

type deleteResponse struct {
	Deleted int64 `protobuf:"varint,2,opt,name=deleted,proto3"`
}

type compare struct {
	Result int32  `protobuf:"varint,1,opt,name=result,proto3"`
	Target int32  `protobuf:"varint,2,opt,name=target,proto3"`
	Key    []byte `protobuf:"bytes,3,opt,name=key,proto3"`
}

type operation struct {
	Put *putRequest `protobuf:"bytes,2,opt,name=put,proto3"`
}

type txnRequest struct {
	Compare []*compare   `protobuf:"bytes,1,rep,name=compare,proto3"`
	Success []*operation `protobuf:"bytes,2,rep,name=success,proto3"`
}

type txnResponse struct {
	Succeeded bool `protobuf:"varint,2,opt,name=succeeded,proto3"`
}

type leaseRequest struct {
	TTL int64 `protobuf:"varint,1,opt,name=ttl,proto3"`
}

type leaseResponse struct {
	ID int64 `protobuf:"varint,2,opt,name=id,proto3"`
}

// The methods of proto.Message.

func (m *putRequest) Reset()     { *m = putRequest{} }
func (m *putResponse) Reset()    { *m = putResponse{} }
func (m *rangeRequest) Reset()   { *m = rangeRequest{} }
func (m *rangeResponse) Reset()  { *m = rangeResponse{} }
func (m *deleteRequest) Reset()  { *m = deleteRequest{} }
func (m *deleteResponse) Reset() { *m = deleteResponse{} }
func (m *compare) Reset()        { *m = compare{} }
func (m *operation) Reset()      { *m = operation{} }
func (m *txnRequest) Reset()     { *m = txnRequest{} }
func (m *txnResponse) Reset()    { *m = txnResponse{} }
func (m *leaseRequest) Reset()   { *m = leaseRequest{} }
func (m *leaseResponse) Reset()  { *m = leaseResponse{} }

func (*putRequest) String() string     { return "putRequest" }
func (*putResponse) String() string    { return "putResponse" }
func (*rangeRequest) String() string   { return "rangeRequest" }
func (*rangeResponse) String() string  { return "rangeResponse" }
func (*deleteRequest) String() string  { return "deleteRequest" }
func (*deleteResponse) String() string { return "deleteResponse" }
func (*compare) String() string        { return "compare" }
func (*operation) String() string      { return "operation" }
func (*txnRequest) String() string     { return "txnRequest" }
func (*txnResponse) String() string    { return "txnResponse" }
func (*leaseRequest) String() string   { return "leaseRequest" }
func (*leaseResponse) String() string  { return "leaseResponse" }

func (*putRequest) ProtoMessage()     {}
func (*putResponse) ProtoMessage()    {}
func (*rangeRequest) ProtoMessage()   {}
func (*rangeResponse) ProtoMessage()  {}
func (*deleteRequest) ProtoMessage()  {}
func (*deleteResponse) ProtoMessage() {}
func (*compare) ProtoMessage()        {}
func (*operation) ProtoMessage()      {}
func (*txnRequest) ProtoMessage()     {}
func (*txnResponse) ProtoMessage()    {}
func (*leaseRequest) ProtoMessage()   {}
func (*leaseResponse) ProtoMessage()  {}

type settings struct {
	Port        int
	Connections int
	Clients     int
	Seconds     float64
	// Seconds after which a response counts as late.
	Timeout float64
	// A value of Kind in requests.py.
	Kind string
	// The same as Keys in requests.py.
	Keys     struct{ Count, First, Stride uint64 }
	Value    string
	PageKeys int64
	TTL      int64

	// The lease that all keys with a TTL share.
	lease int64
}

// What one client has seen.
type outcome struct {
	took              []time.Duration
	bad, broken, late int
}

// The values of Compare.CompareResult and Compare.CompareTarget. The operand of a
// comparison is left out, which etcd reads as zero.
const (
	equal, greater          = 0, 1
	version, createRevision = 0, 1
)

// expect turns a response without the intended effect into an error.
func expect(err error, isGood bool) error {
	if err == nil && !isGood {
		return status.Error(codes.FailedPrecondition, "unexpected response")
	}
	return err
}

func send(ctx context.Context, connection *grpc.ClientConn, given *settings, key []byte) error {
	put := func() *putRequest {
		return &putRequest{Key: key, Value: []byte(given.Value), Lease: given.lease}
	}
	putIf := func(result, target int32) error {
		request := &txnRequest{
			Compare: []*compare{{Result: result, Target: target, Key: key}},
			Success: []*operation{{Put: put()}},
		}
		response := &txnResponse{}
		err := connection.Invoke(ctx, "/etcdserverpb.KV/Txn", request, response)
		return expect(err, response.Succeeded)
	}
	read := func(request *rangeRequest, keys int64) error {
		response := &rangeResponse{}
		err := connection.Invoke(ctx, "/etcdserverpb.KV/Range", request, response)
		return expect(err, int64(len(response.Kvs)) == keys)
	}

	switch given.Kind {
	case "write", "put", "put with ttl":
		return connection.Invoke(ctx, "/etcdserverpb.KV/Put", put(), &putResponse{})
	case "create":
		return putIf(equal, createRevision)
	case "transaction":
		return putIf(greater, version)
	case "delete":
		response := &deleteResponse{}
		err := connection.Invoke(ctx, "/etcdserverpb.KV/DeleteRange", &deleteRequest{Key: key}, response)
		return expect(err, response.Deleted == 1)
	case "list":
		// etcd counts all keys of a range whatever the limit, so the range is no larger
		// than the page. The colon is the character after the digits.
		prefix := string(key[:len(key)-1])
		request := &rangeRequest{
			Key: []byte(prefix), RangeEnd: []byte(prefix + ":"), Limit: given.PageKeys, Serializable: true,
		}
		return read(request, given.PageKeys)
	case "local read":
		return read(&rangeRequest{Key: key, Serializable: true}, 1)
	case "linearizable read":
		return read(&rangeRequest{Key: key}, 1)
	}
	panic("unknown kind of request: " + given.Kind)
}

func grantLease(connection *grpc.ClientConn, ttl int64) int64 {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	response := &leaseResponse{}
	err := connection.Invoke(ctx, "/etcdserverpb.Lease/LeaseGrant", &leaseRequest{TTL: ttl}, response)
	if err != nil {
		log.Fatal("unable to get a lease: ", err)
	}
	return response.ID
}

func (seen *outcome) client(ctx context.Context, connection *grpc.ClientConn, given *settings, calls *uint64) {
	timeout := time.Duration(given.Timeout * float64(time.Second))
	for ctx.Err() == nil {
		call := atomic.AddUint64(calls, 1) - 1
		key := fmt.Sprintf("key%09d", given.Keys.First+call*given.Keys.Stride%given.Keys.Count)
		start := time.Now()
		err := send(ctx, connection, given, []byte(key))
		took := time.Since(start)
		if took > timeout {
			seen.late++
		}
		switch status.Code(err) {
		case codes.Canceled:
			// The request was still in flight when the time ran out.
			continue
		case codes.Unavailable:
			seen.broken++
			continue
		case codes.OK:
		default:
			seen.bad++
		}
		seen.took = append(seen.took, took)
	}
}

func main() {
	var given settings
	if err := json.NewDecoder(os.Stdin).Decode(&given); err != nil {
		log.Fatal("no settings: ", err)
	}
	connections := make([]*grpc.ClientConn, given.Connections)
	for place := range connections {
		patience, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		address := fmt.Sprintf("127.0.0.1:%d", given.Port)
		connection, err := grpc.DialContext(patience, address, grpc.WithInsecure(), grpc.WithReturnConnectionError(),
			// A client whose connection is lost waits for the next one.
			grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
		cancel()
		if err != nil {
			log.Fatalf("unable to connect to %s: %v", address, err)
		}
		connections[place] = connection
	}
	if given.Kind == "put with ttl" {
		given.lease = grantLease(connections[0], given.TTL)
	}

	ctx, cancel := context.WithCancel(context.Background())
	outcomes := make([]outcome, given.Clients)
	var calls uint64
	var running sync.WaitGroup
	start := time.Now()
	time.AfterFunc(time.Duration(given.Seconds*float64(time.Second)), cancel)
	for place := range outcomes {
		running.Add(1)
		go func(place int) {
			defer running.Done()
			outcomes[place].client(ctx, connections[place%len(connections)], &given, &calls)
		}(place)
	}
	running.Wait()
	seconds := time.Since(start).Seconds()

	var all outcome
	for _, each := range outcomes {
		all.took = append(all.took, each.took...)
		all.bad += each.bad
		all.broken += each.broken
		all.late += each.late
	}
	count := len(all.took)
	if count == 0 {
		all.took = []time.Duration{0}
	}
	sort.Slice(all.took, func(one, other int) bool { return all.took[one] < all.took[other] })
	fmt.Printf("figures {\"requests\": %d, \"seconds\": %.6f, \"p50_us\": %d, \"p99_us\": %d, "+
		"\"bad\": %d, \"socket_errors\": %d, \"timeouts\": %d}\n",
		count, seconds, all.took[count/2].Microseconds(), all.took[count*99/100].Microseconds(),
		all.bad, all.broken, all.late)
}
