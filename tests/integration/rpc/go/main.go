// A Go client that makes every type of call to the server at the given address. It prints the first failure, or "ok".
package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const service = "/tests.Kinds/"

const largeBytes = 16 << 20

// plain sends bytes as they are.
type plain struct{}

func (plain) Marshal(v interface{}) ([]byte, error) { return *(v.(*[]byte)), nil }
func (plain) Unmarshal(data []byte, v interface{}) error {
	*(v.(*[]byte)) = append([]byte{}, data...)
	return nil
}
func (plain) Name() string { return "proto" }

func must(err error, what string) {
	if err != nil {
		fmt.Println(what+":", err)
		os.Exit(1)
	}
}

func check(holds bool, what string, found interface{}) {
	if !holds {
		fmt.Println(what+":", found)
		os.Exit(1)
	}
}

func main() {
	ctx, stop := context.WithTimeout(context.Background(), time.Minute)
	defer stop()
	sizes := grpc.WithDefaultCallOptions(
		grpc.ForceCodec(plain{}), grpc.MaxCallRecvMsgSize(largeBytes+1024), grpc.MaxCallSendMsgSize(largeBytes+1024))
	channel, err := grpc.DialContext(ctx, os.Args[1], grpc.WithInsecure(), sizes)
	must(err, "dial")
	unary(ctx, channel)
	errors(ctx, channel)
	headers(ctx, channel)
	streams(ctx, channel)
	must(channel.Close(), "close")
	fmt.Println("ok")
}

func unary(ctx context.Context, channel *grpc.ClientConn) {
	for _, size := range []int{0, 1, 16384, 65536, largeBytes} {
		request, answer := bytes.Repeat([]byte{7}, size), []byte{}
		must(channel.Invoke(ctx, service+"Echo", &request, &answer), "Echo")
		check(bytes.Equal(request, answer), "Echo answered", len(answer))
	}
	for number := 0; number < 2000; number++ {
		request, answer := []byte(strconv.Itoa(number)), []byte{}
		must(channel.Invoke(ctx, service+"Echo", &request, &answer), "Echo")
		check(bytes.Equal(request, answer), "Echo answered", answer)
	}
}

func errors(ctx context.Context, channel *grpc.ClientConn) {
	request, answer := []byte("100 % größer"), []byte{}
	err := channel.Invoke(ctx, service+"Fail", &request, &answer)
	check(status.Code(err) == codes.DataLoss && status.Convert(err).Message() == string(request), "Fail", err)
	err = channel.Invoke(ctx, service+"Nothing", &request, &answer)
	check(status.Code(err) == codes.Unimplemented, "Nothing", err)
	short, stop := context.WithTimeout(ctx, 100*time.Millisecond)
	defer stop()
	err = channel.Invoke(short, service+"Hang", &request, &answer)
	check(status.Code(err) == codes.DeadlineExceeded, "Hang", err)
	cancelled, cancel := context.WithCancel(ctx)
	time.AfterFunc(50*time.Millisecond, cancel)
	err = channel.Invoke(cancelled, service+"Hang", &request, &answer)
	check(status.Code(err) == codes.Canceled, "Hang", err)
}

func headers(ctx context.Context, channel *grpc.ClientConn) {
	var first, last metadata.MD
	request, answer := []byte{}, []byte{}
	ctx = metadata.AppendToOutgoingContext(ctx, "x-text", "some text", "x-raw-bin", "\x00\xff,")
	must(channel.Invoke(ctx, service+"Describe", &request, &answer, grpc.Header(&first), grpc.Trailer(&last)), "Describe")
	check(first.Get("x-raw-bin")[0] == "\x00\xff," && first.Get("first")[0] == "hello", "header", first)
	check(last.Get("x-text")[0] == "some text" && last.Get("farewell")[0] == "bye", "trailer", last)
}

func streams(ctx context.Context, channel *grpc.ClientConn) {
	both := grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	chat, err := channel.NewStream(ctx, &both, service+"Chat")
	must(err, "Chat")
	for number := 0; number < 1000; number++ {
		request, answer := bytes.Repeat([]byte{byte(number)}, number), []byte{}
		must(chat.SendMsg(&request), "Chat")
		must(chat.RecvMsg(&answer), "Chat")
		check(bytes.Equal(request, answer), "Chat answered", answer)
	}
	must(chat.CloseSend(), "Chat")
	answer := []byte{}
	check(chat.RecvMsg(&answer) == io.EOF, "Chat goes on", answer)

	count, err := channel.NewStream(ctx, &both, service+"Count")
	must(err, "Count")
	request := []byte("5000")
	must(count.SendMsg(&request), "Count")
	must(count.CloseSend(), "Count")
	received := 0
	for count.RecvMsg(&answer) == nil {
		received++
	}
	check(received == 5000, "Count answered so often", received)

	join, err := channel.NewStream(ctx, &both, service+"Join")
	must(err, "Join")
	for number := 0; number < 1000; number++ {
		request := []byte{byte(number)}
		must(join.SendMsg(&request), "Join")
	}
	must(join.CloseSend(), "Join")
	must(join.RecvMsg(&answer), "Join")
	check(len(answer) == 1000, "Join answered", len(answer))
}
