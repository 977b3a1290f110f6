// The load generator for etcd's gRPC API.
//
// Its clients share a few connections, and each waits for a response before it sends its
// next request. grpc.py compiles this file, and writes the settings to standard input.

package main

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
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
	Revision     int64  `protobuf:"varint,4,opt,name=revision,proto3"`
	SortOrder    int32  `protobuf:"varint,5,opt,name=sortorder,proto3"`
	Serializable bool   `protobuf:"varint,7,opt,name=serializable,proto3"`
	KeysOnly     bool   `protobuf:"varint,8,opt,name=keysonly,proto3"`
	CountOnly    bool   `protobuf:"varint,9,opt,name=countonly,proto3"`
}

type keyValue struct {
	Key         []byte `protobuf:"bytes,1,opt,name=key,proto3"`
	ModRevision int64  `protobuf:"varint,3,opt,name=modrevision,proto3"`
	Value       []byte `protobuf:"bytes,5,opt,name=value,proto3"`
}

// A rangeResponse whose keys are decoded.
type revisionsResponse struct {
	Header *responseHeader `protobuf:"bytes,1,opt,name=header,proto3"`
	Kvs    []*keyValue     `protobuf:"bytes,2,rep,name=kvs,proto3"`
	More   bool            `protobuf:"varint,3,opt,name=more,proto3"`
}

type rangeResponse struct {
	Kvs   [][]byte `protobuf:"bytes,2,rep,name=kvs,proto3"`
	Count int64    `protobuf:"varint,4,opt,name=count,proto3"`
}

type deleteRequest struct {
	Key []byte `protobuf:"bytes,1,opt,name=key,proto3"`
}

type deleteResponse struct {
	Deleted int64 `protobuf:"varint,2,opt,name=deleted,proto3"`
}

type compare struct {
	Result      int32  `protobuf:"varint,1,opt,name=result,proto3"`
	Target      int32  `protobuf:"varint,2,opt,name=target,proto3"`
	Key         []byte `protobuf:"bytes,3,opt,name=key,proto3"`
	ModRevision int64  `protobuf:"varint,6,opt,name=modrevision,proto3"`
}

type operation struct {
	Range *rangeRequest `protobuf:"bytes,1,opt,name=range,proto3"`
	Put   *putRequest   `protobuf:"bytes,2,opt,name=put,proto3"`
}

type txnRequest struct {
	Compare []*compare   `protobuf:"bytes,1,rep,name=compare,proto3"`
	Success []*operation `protobuf:"bytes,2,rep,name=success,proto3"`
	Failure []*operation `protobuf:"bytes,3,rep,name=failure,proto3"`
}

type responseHeader struct {
	Revision int64 `protobuf:"varint,3,opt,name=revision,proto3"`
}

type operationResponse struct {
	Range *revisionsResponse `protobuf:"bytes,1,opt,name=range,proto3"`
}

type txnResponse struct {
	Succeeded bool `protobuf:"varint,2,opt,name=succeeded,proto3"`
}

type leaseRequest struct {
	TTL int64 `protobuf:"varint,1,opt,name=ttl,proto3"`
	ID  int64 `protobuf:"varint,2,opt,name=id,proto3"`
}

type renewalRequest struct {
	ID int64 `protobuf:"varint,1,opt,name=id,proto3"`
}

type leaseResponse struct {
	ID  int64 `protobuf:"varint,2,opt,name=id,proto3"`
	TTL int64 `protobuf:"varint,3,opt,name=ttl,proto3"`
}

// A txnResponse with the parts that tell a key's revision.
type updateResponse struct {
	Header    *responseHeader      `protobuf:"bytes,1,opt,name=header,proto3"`
	Succeeded bool                 `protobuf:"varint,2,opt,name=succeeded,proto3"`
	Responses []*operationResponse `protobuf:"bytes,3,rep,name=responses,proto3"`
}

type authRequest struct {
	Name     string `protobuf:"bytes,1,opt,name=name,proto3"`
	Password string `protobuf:"bytes,2,opt,name=password,proto3"`
}

type authResponse struct {
	Token string `protobuf:"bytes,2,opt,name=token,proto3"`
}

type watchCreateRequest struct {
	Key           []byte `protobuf:"bytes,1,opt,name=key,proto3"`
	RangeEnd      []byte `protobuf:"bytes,2,opt,name=rangeend,proto3"`
	StartRevision int64  `protobuf:"varint,3,opt,name=startrevision,proto3"`
	PrevKv        bool   `protobuf:"varint,6,opt,name=prevkv,proto3"`
}

type watchRequest struct {
	Create *watchCreateRequest `protobuf:"bytes,1,opt,name=create,proto3"`
}

type watchResponse struct {
	Created  bool     `protobuf:"varint,3,opt,name=created,proto3"`
	Canceled bool     `protobuf:"varint,4,opt,name=canceled,proto3"`
	Events   [][]byte `protobuf:"bytes,11,rep,name=events,proto3"`
}

// The methods of proto.Message.

func (m *putRequest) Reset()         { *m = putRequest{} }
func (m *putResponse) Reset()        { *m = putResponse{} }
func (m *rangeRequest) Reset()       { *m = rangeRequest{} }
func (m *keyValue) Reset()           { *m = keyValue{} }
func (m *revisionsResponse) Reset()  { *m = revisionsResponse{} }
func (m *rangeResponse) Reset()      { *m = rangeResponse{} }
func (m *deleteRequest) Reset()      { *m = deleteRequest{} }
func (m *deleteResponse) Reset()     { *m = deleteResponse{} }
func (m *compare) Reset()            { *m = compare{} }
func (m *operation) Reset()          { *m = operation{} }
func (m *txnRequest) Reset()         { *m = txnRequest{} }
func (m *responseHeader) Reset()     { *m = responseHeader{} }
func (m *operationResponse) Reset()  { *m = operationResponse{} }
func (m *txnResponse) Reset()        { *m = txnResponse{} }
func (m *leaseRequest) Reset()       { *m = leaseRequest{} }
func (m *renewalRequest) Reset()     { *m = renewalRequest{} }
func (m *leaseResponse) Reset()      { *m = leaseResponse{} }
func (m *updateResponse) Reset()     { *m = updateResponse{} }
func (m *authRequest) Reset()        { *m = authRequest{} }
func (m *authResponse) Reset()       { *m = authResponse{} }
func (m *watchCreateRequest) Reset() { *m = watchCreateRequest{} }
func (m *watchRequest) Reset()       { *m = watchRequest{} }
func (m *watchResponse) Reset()      { *m = watchResponse{} }

func (*putRequest) String() string         { return "putRequest" }
func (*putResponse) String() string        { return "putResponse" }
func (*rangeRequest) String() string       { return "rangeRequest" }
func (*keyValue) String() string           { return "keyValue" }
func (*revisionsResponse) String() string  { return "revisionsResponse" }
func (*rangeResponse) String() string      { return "rangeResponse" }
func (*deleteRequest) String() string      { return "deleteRequest" }
func (*deleteResponse) String() string     { return "deleteResponse" }
func (*compare) String() string            { return "compare" }
func (*operation) String() string          { return "operation" }
func (*txnRequest) String() string         { return "txnRequest" }
func (*responseHeader) String() string     { return "responseHeader" }
func (*operationResponse) String() string  { return "operationResponse" }
func (*txnResponse) String() string        { return "txnResponse" }
func (*leaseRequest) String() string       { return "leaseRequest" }
func (*renewalRequest) String() string     { return "renewalRequest" }
func (*leaseResponse) String() string      { return "leaseResponse" }
func (*updateResponse) String() string     { return "updateResponse" }
func (*authRequest) String() string        { return "authRequest" }
func (*authResponse) String() string       { return "authResponse" }
func (*watchCreateRequest) String() string { return "watchCreateRequest" }
func (*watchRequest) String() string       { return "watchRequest" }
func (*watchResponse) String() string      { return "watchResponse" }

func (*putRequest) ProtoMessage()         {}
func (*putResponse) ProtoMessage()        {}
func (*rangeRequest) ProtoMessage()       {}
func (*keyValue) ProtoMessage()           {}
func (*revisionsResponse) ProtoMessage()  {}
func (*rangeResponse) ProtoMessage()      {}
func (*deleteRequest) ProtoMessage()      {}
func (*deleteResponse) ProtoMessage()     {}
func (*compare) ProtoMessage()            {}
func (*operation) ProtoMessage()          {}
func (*txnRequest) ProtoMessage()         {}
func (*responseHeader) ProtoMessage()     {}
func (*operationResponse) ProtoMessage()  {}
func (*txnResponse) ProtoMessage()        {}
func (*leaseRequest) ProtoMessage()       {}
func (*renewalRequest) ProtoMessage()     {}
func (*leaseResponse) ProtoMessage()      {}
func (*updateResponse) ProtoMessage()     {}
func (*authRequest) ProtoMessage()        {}
func (*authResponse) ProtoMessage()       {}
func (*watchCreateRequest) ProtoMessage() {}
func (*watchRequest) ProtoMessage()       {}
func (*watchResponse) ProtoMessage()      {}

type settings struct {
	Port        int
	Connections int
	Clients     int
	Seconds     float64
	// Other nodes, each with connections of its own, that take turns with the one at Port.
	OtherPorts []int
	// The deadline of each call, in seconds.
	Timeout float64
	// A value of Kind in requests.py.
	Kind string
	// The same as Keys in requests.py.
	Keys     struct{ Count, First, Stride uint64 }
	Value    []byte
	PageKeys int64
	TTL      int64
	// The first revision of the kind "replay".
	Revision int64
	// The total numbers of watches and of their streams, for the kind "watch".
	Watches, Streams int
	// The certificate that the node's is verified with, in PEM; empty without TLS.
	Authority string
	// Empty if the clients do not authenticate.
	User, Password string

	// The lease that all keys with a TTL share.
	lease int64
}

func (given *settings) timeout() time.Duration {
	return time.Duration(given.Timeout * float64(time.Second))
}

// key returns the key of the call with this number.
func (given *settings) key(call uint64) string {
	return fmt.Sprintf("key%09d", given.Keys.First+call*given.Keys.Stride%given.Keys.Count)
}

// isFinished returns whether a load that uses each key once has done so after some calls.
func (given *settings) isFinished(calls uint64) bool {
	if given.Kind == "range once" {
		return calls*uint64(given.PageKeys) >= given.Keys.Count
	}
	return given.Kind == "put once" && calls >= given.Keys.Count
}

// The range that contains every key.
var firstKey, endOfKeys = []byte("key"), []byte("kez")

// The puts in a transaction of the kind "bulk".
const bulkKeys = 100

// What one client has seen.
type outcome struct {
	took                        []time.Duration
	requests, bad, broken, late int
}

// The values of Compare.CompareResult and Compare.CompareTarget. An operand of zero is
// left out of a comparison, and etcd reads it as zero.
const (
	equal, greater                       = 0, 1
	version, createRevision, modRevision = 0, 1, 2
)

// The value of RangeRequest.SortOrder for descending keys.
const descend = 2

// errNoMoreKeys ends a client before its time is up.
var errNoMoreKeys = errors.New("every key has been used")

// expect turns a response without the intended effect into an error.
func expect(err error, isGood bool) error {
	if err == nil && !isGood {
		return status.Error(codes.FailedPrecondition, "unexpected response")
	}
	return err
}

// prefixRange returns a request for the prefix that a key shares with its neighbours.
// Together they are count keys, which is a power of ten.
func prefixRange(key []byte, count int64) *rangeRequest {
	for ; count > 1; count /= 10 {
		key = key[:len(key)-1]
	}
	end := append([]byte{}, key...)
	end[len(end)-1]++
	return &rangeRequest{Key: key, RangeEnd: end}
}

func send(ctx context.Context, connection *grpc.ClientConn, given *settings, key []byte) error {
	put := func() *putRequest {
		return &putRequest{Key: key, Value: given.Value, Lease: given.lease}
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
	case "write", "put", "put once", "put with ttl":
		return connection.Invoke(ctx, "/etcdserverpb.KV/Put", put(), &putResponse{})
	case "create":
		return putIf(equal, createRevision)
	case "transaction":
		return putIf(greater, version)
	case "bulk", "bulk create":
		// The keys of a transaction differ in their last two digits.
		request, response := &txnRequest{}, &txnResponse{}
		for number := 0; number < bulkKeys; number++ {
			name := fmt.Sprintf("%s%02d", key[:len(key)-2], number)
			request.Success = append(request.Success, &operation{Put: &putRequest{Key: []byte(name), Value: given.Value}})
		}
		err := connection.Invoke(ctx, "/etcdserverpb.KV/Txn", request, response)
		return expect(err, response.Succeeded)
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
	case "range", "range once":
		return read(prefixRange(key, given.PageKeys), given.PageKeys)
	case "last key":
		request := prefixRange(key, given.PageKeys)
		request.SortOrder, request.Limit = descend, 1
		return read(request, 1)
	case "count":
		request, response := prefixRange(key, given.PageKeys), &rangeResponse{}
		request.CountOnly = true
		err := connection.Invoke(ctx, "/etcdserverpb.KV/Range", request, response)
		return expect(err, response.Count == given.PageKeys)
	case "local read":
		return read(&rangeRequest{Key: key, Serializable: true}, 1)
	case "linearizable read":
		return read(&rangeRequest{Key: key}, 1)
	}
	panic("unknown kind of request: " + given.Kind)
}

// update sends Kubernetes' transaction: if the key still has the revision that this client
// last saw, put it, and otherwise get it. It records the key's new revision.
func update(ctx context.Context, connection *grpc.ClientConn, given *settings, key string, revisions map[string]int64) error {
	name := []byte(key)
	request := &txnRequest{
		Compare: []*compare{{Result: equal, Target: modRevision, Key: name, ModRevision: revisions[key]}},
		Success: []*operation{{Put: &putRequest{Key: name, Value: given.Value}}},
		Failure: []*operation{{Range: &rangeRequest{Key: name}}},
	}
	response := &updateResponse{}
	if err := connection.Invoke(ctx, "/etcdserverpb.KV/Txn", request, response); err != nil {
		return err
	}
	if response.Succeeded {
		revisions[key] = response.Header.Revision
	} else if found := response.Responses[0].Range.Kvs; len(found) > 0 {
		revisions[key] = found[0].ModRevision
	} else {
		delete(revisions, key)
	}
	return expect(nil, response.Succeeded)
}

// mustCall makes a call that the load cannot do without, and exits if it fails.
func mustCall(connection *grpc.ClientConn, given *settings, method string, request, response interface{}) {
	ctx, cancel := context.WithTimeout(context.Background(), given.timeout())
	defer cancel()
	if err := connection.Invoke(ctx, "/etcdserverpb."+method, request, response); err != nil {
		log.Fatalf("%s failed: %v", method, err)
	}
}

// login adds a user's token to each call, once there is one, as etcd's client does.
type login struct{ metadata map[string]string }

func (user *login) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return user.metadata, nil
}

func (*login) RequireTransportSecurity() bool { return false }

// connect opens the connections to a node, and authenticates if there is a user.
func connect(given *settings, port, count int) []*grpc.ClientConn {
	// A client whose connection is lost waits for the next one.
	options := []grpc.DialOption{grpc.WithReturnConnectionError(), grpc.WithDefaultCallOptions(grpc.WaitForReady(true))}
	if given.Authority == "" {
		options = append(options, grpc.WithInsecure())
	} else {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(given.Authority))
		options = append(options, grpc.WithTransportCredentials(credentials.NewClientTLSFromCert(roots, "")))
	}
	user := &login{}
	if given.User != "" {
		options = append(options, grpc.WithPerRPCCredentials(user))
	}
	address := fmt.Sprintf("127.0.0.1:%d", port)
	connections := make([]*grpc.ClientConn, count)
	for place := range connections {
		patience, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		connection, err := grpc.DialContext(patience, address, options...)
		cancel()
		if err != nil {
			log.Fatalf("unable to connect to %s: %v", address, err)
		}
		connections[place] = connection
	}
	if given.User != "" {
		response := &authResponse{}
		mustCall(connections[0], given, "Auth/Authenticate", &authRequest{Name: given.User, Password: given.Password}, response)
		user.metadata = map[string]string{"token": response.Token}
	}
	return connections
}

// client makes one call after another until ctx ends. Each call has its own deadline, so
// its grpc-timeout header varies, like that of a real client.
func (seen *outcome) client(ctx context.Context, timeout time.Duration, call func(context.Context) error) {
	for ctx.Err() == nil {
		start := time.Now()
		limited, cancel := context.WithTimeout(ctx, timeout)
		err := call(limited)
		cancel()
		if err == errNoMoreKeys {
			return
		}
		switch status.Code(err) {
		case codes.Canceled:
			// The request was still in flight when the time ran out.
			continue
		case codes.DeadlineExceeded:
			seen.late++
			continue
		case codes.Unavailable:
			seen.broken++
			continue
		case codes.OK:
		default:
			seen.bad++
		}
		seen.requests++
		seen.took = append(seen.took, time.Since(start))
	}
}

// updater returns the calls of one client that updates keys. The clients divide the keys
// among themselves, so that none makes another's revisions stale.
func updater(connection *grpc.ClientConn, given *settings, place int, stored map[string]int64) func(context.Context) error {
	var keys []string
	revisions := map[string]int64{}
	for number := uint64(place) % given.Keys.Count; number < given.Keys.Count; number += uint64(given.Clients) {
		key := given.key(number)
		keys, revisions[key] = append(keys, key), stored[key]
	}
	calls := 0
	return func(ctx context.Context) error {
		calls++
		return update(ctx, connection, given, keys[calls%len(keys)], revisions)
	}
}

// The limit of a page of the kind "pages".
const largePage = 500

// The time between two puts of the kind "pages with writes".
const writeInterval = 10 * time.Millisecond

// binaryPut returns a put of the key with this number, whose value is not text.
func binaryPut(given *settings, number uint64) *putRequest {
	return &putRequest{Key: []byte(given.key(number)), Value: append([]byte{0xff}, given.Value[1:]...)}
}

// keepWriting puts keys at a fixed rate, however long each put takes.
func keepWriting(connection *grpc.ClientConn, given *settings) {
	var number uint64
	for range time.Tick(writeInterval) {
		number++
		go mustCall(connection, given, "KV/Put", binaryPut(given, number), &putResponse{})
	}
}

// makeBinary gives every key a value that is not text, unless an earlier turn has.
func makeBinary(connection *grpc.ClientConn, given *settings) {
	found := &revisionsResponse{}
	mustCall(connection, given, "KV/Range", &rangeRequest{Key: []byte(given.key(0))}, found)
	if found.Kvs[0].Value[0] == binaryPut(given, 0).Value[0] {
		return
	}
	for number := uint64(0); number < given.Keys.Count; number++ {
		mustCall(connection, given, "KV/Put", binaryPut(given, number), &putResponse{})
	}
}

// pager returns the calls of one client that lists all keys again and again.
func pager(connection *grpc.ClientConn, given *settings) func(context.Context) error {
	first := rangeRequest{Key: firstKey, RangeEnd: endOfKeys, Limit: largePage}
	request, left := first, int(given.Keys.Count)
	return func(ctx context.Context) error {
		page := &revisionsResponse{}
		if err := connection.Invoke(ctx, "/etcdserverpb.KV/Range", &request, page); err != nil {
			return err
		}
		left -= len(page.Kvs)
		isGood := page.More == (left > 0) && (len(page.Kvs) == largePage || left == 0)
		for _, each := range page.Kvs {
			isGood = isGood && len(each.Value) == len(given.Value)
		}
		if isGood && page.More {
			request.Key = append(page.Kvs[largePage-1].Key, 0)
			request.Revision = page.Header.Revision
		} else {
			request, left = first, int(given.Keys.Count)
		}
		return expect(nil, isGood)
	}
}

// closedLoop runs the clients, and returns what each has seen, and the time they took.
func closedLoop(given *settings) ([]outcome, time.Duration) {
	connections := connect(given, given.Port, given.Connections)
	nodes := [][]*grpc.ClientConn{connections}
	for _, port := range given.OtherPorts {
		nodes = append(nodes, connect(given, port, given.Connections))
	}
	stored := map[string]int64{}
	switch given.Kind {
	case "put with ttl":
		response := &leaseResponse{}
		mustCall(connections[0], given, "Lease/LeaseGrant", &leaseRequest{TTL: given.TTL}, response)
		given.lease = response.ID
	case "pages":
		makeBinary(connections[0], given)
	case "pages with writes":
		makeBinary(connections[0], given)
		go keepWriting(connect(given, given.Port, 1)[0], given)
	case "update":
		response := &revisionsResponse{}
		mustCall(connections[0], given, "KV/Range", &rangeRequest{Key: firstKey, RangeEnd: endOfKeys, KeysOnly: true}, response)
		for _, each := range response.Kvs {
			stored[string(each.Key)] = each.ModRevision
		}
	}

	ctx, cancel := context.WithCancel(context.Background())
	outcomes := make([]outcome, given.Clients)
	var calls uint64
	var running sync.WaitGroup
	start := time.Now()
	time.AfterFunc(time.Duration(given.Seconds*float64(time.Second)), cancel)
	for place := range outcomes {
		own := place % len(connections)
		connection := connections[own]
		call := func(ctx context.Context) error {
			number := atomic.AddUint64(&calls, 1) - 1
			if given.isFinished(number) {
				return errNoMoreKeys
			}
			node := nodes[number%uint64(len(nodes))]
			return send(ctx, node[own], given, []byte(given.key(number)))
		}
		if given.Kind == "update" {
			call = updater(connection, given, place, stored)
		} else if given.Kind == "pages" || given.Kind == "pages with writes" {
			call = pager(connection, given)
		}
		running.Add(1)
		go func(seen *outcome) {
			defer running.Done()
			seen.client(ctx, given.timeout(), call)
		}(&outcomes[place])
	}
	running.Wait()
	return outcomes, time.Since(start)
}

// watch opens a stream with several watches of all keys, and waits until they exist. It
// then reports the number of events in each message, from another goroutine.
func watch(connection *grpc.ClientConn, given *settings, report func(events int)) {
	check := func(err error) {
		if err != nil {
			log.Fatal("a watch failed: ", err)
		}
	}
	description := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	stream, err := connection.NewStream(context.Background(), description, "/etcdserverpb.Watch/Watch")
	check(err)
	receive := func() *watchResponse {
		response := &watchResponse{}
		err := stream.RecvMsg(response)
		check(expect(err, !response.Canceled))
		return response
	}
	for count := 0; count < given.Watches/given.Streams; count++ {
		check(stream.SendMsg(&watchRequest{Create: &watchCreateRequest{Key: firstKey, RangeEnd: endOfKeys}}))
		check(expect(nil, receive().Created))
	}
	go func() {
		for {
			if events := len(receive().Events); events > 0 {
				report(events)
			}
		}
	}()
}

// fanOut has each client put a key, waits until every watch has all of these events, and
// repeats that. It counts events as requests, and measures the latency of a whole round.
func fanOut(given *settings) ([]outcome, time.Duration) {
	connections := connect(given, given.Port, given.Connections+1)
	writer, watchers := connections[0], connections[1:]
	perRound := given.Watches * given.Clients
	var events int64
	arrived := make(chan bool, 1)
	for place := 0; place < given.Streams; place++ {
		watch(watchers[place%len(watchers)], given, func(count int) {
			if atomic.AddInt64(&events, int64(count))%int64(perRound) == 0 {
				arrived <- true
			}
		})
	}

	var seen outcome
	var calls uint64
	start := time.Now()
	for time.Since(start).Seconds() < given.Seconds {
		began := time.Now()
		var puts sync.WaitGroup
		for place := 0; place < given.Clients; place++ {
			request := &putRequest{Key: []byte(given.key(calls)), Value: given.Value}
			calls++
			puts.Add(1)
			go func() {
				defer puts.Done()
				mustCall(writer, given, "KV/Put", request, &putResponse{})
			}()
		}
		puts.Wait()
		select {
		case <-arrived:
		case <-time.After(given.timeout()):
			log.Fatalf("%d events arrived instead of %d", atomic.LoadInt64(&events), seen.requests+perRound)
		}
		seen.requests += perRound
		seen.took = append(seen.took, time.Since(began))
	}
	return []outcome{seen}, time.Since(start)
}

// replay watches from a past revision until it has an event for every key, with the
// previous value. It counts events as requests, and measures the latency of all together.
func replay(given *settings) ([]outcome, time.Duration) {
	check := func(err error) {
		if err != nil {
			log.Fatal("a watch failed: ", err)
		}
	}
	connection := connect(given, given.Port, 1)[0]
	ctx, cancel := context.WithTimeout(context.Background(), given.timeout())
	defer cancel()
	start := time.Now()
	description := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	stream, err := connection.NewStream(ctx, description, "/etcdserverpb.Watch/Watch")
	check(err)
	create := &watchCreateRequest{Key: firstKey, RangeEnd: endOfKeys, StartRevision: given.Revision, PrevKv: true}
	check(stream.SendMsg(&watchRequest{Create: create}))

	var seen outcome
	for seen.requests < int(given.Keys.Count) {
		response := &watchResponse{}
		err := stream.RecvMsg(response)
		check(expect(err, !response.Canceled))
		for _, event := range response.Events {
			if len(event) < 2*len(given.Value) {
				seen.bad++
			}
			seen.requests++
		}
	}
	seen.took = append(seen.took, time.Since(start))
	return []outcome{seen}, time.Since(start)
}

// grantAll grants the leases from 1 to the number of keys, unless an earlier turn has.
func grantAll(connection *grpc.ClientConn, given *settings) {
	count, last := int64(given.Keys.Count), &leaseResponse{}
	mustCall(connection, given, "Lease/LeaseTimeToLive", &renewalRequest{ID: count}, last)
	if last.TTL > 0 {
		return
	}
	var running sync.WaitGroup
	for place := 1; place <= given.Clients; place++ {
		running.Add(1)
		go func(lease int64) {
			defer running.Done()
			for ; lease <= count; lease += int64(given.Clients) {
				mustCall(connection, given, "Lease/LeaseGrant", &leaseRequest{TTL: given.TTL, ID: lease}, &leaseResponse{})
			}
		}(int64(place))
	}
	running.Wait()
}

// renewals renews all leases on one stream, as etcd's client does, waits for the responses,
// and repeats that. It measures the latency of a whole round.
func renewals(given *settings) ([]outcome, time.Duration) {
	check := func(err error) {
		if err != nil {
			log.Fatal("a renewal failed: ", err)
		}
	}
	connection, count := connect(given, given.Port, 1)[0], int64(given.Keys.Count)
	grantAll(connection, given)
	description := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	stream, err := connection.NewStream(context.Background(), description, "/etcdserverpb.Lease/LeaseKeepAlive")
	check(err)

	var seen outcome
	start := time.Now()
	for time.Since(start).Seconds() < given.Seconds {
		began, sent := time.Now(), make(chan bool)
		go func() {
			for lease := int64(1); lease <= count; lease++ {
				check(stream.SendMsg(&renewalRequest{ID: lease}))
			}
			close(sent)
		}()
		for lease := int64(1); lease <= count; lease++ {
			response := &leaseResponse{}
			check(stream.RecvMsg(response))
			if response.TTL != given.TTL {
				seen.bad++
			}
			seen.requests++
		}
		<-sent
		seen.took = append(seen.took, time.Since(began))
	}
	return []outcome{seen}, time.Since(start)
}

func main() {
	var given settings
	if err := json.NewDecoder(os.Stdin).Decode(&given); err != nil {
		log.Fatal("no settings: ", err)
	}
	run := closedLoop
	if given.Kind == "watch" {
		run = fanOut
	} else if given.Kind == "renew" {
		run = renewals
	} else if given.Kind == "replay" {
		run = replay
	}
	outcomes, elapsed := run(&given)

	var all outcome
	for _, each := range outcomes {
		all.took = append(all.took, each.took...)
		all.requests += each.requests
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
		all.requests, elapsed.Seconds(), all.took[count/2].Microseconds(), all.took[count*99/100].Microseconds(),
		all.bad, all.broken, all.late)
}
