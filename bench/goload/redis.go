package main

// SET and WAIT on one connection, which no tool of Redis measures.

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strings"
)

// redisSetWait waits until one replica has each value: a majority of three, as ours is.
func redisSetWait(int) call {
	socket, err := net.Dial("tcp", addresses()[0])
	check("connecting to Redis", err)
	in, value, wait := bufio.NewReader(socket), strings.Repeat("v", *valueBytes), command("WAIT", "1", "0")
	return func(place int) error {
		if _, err := io.WriteString(socket, command("SET", key(place), value)+wait); err != nil {
			return err
		}
		set, _ := in.ReadString('\n')
		replicas, err := in.ReadString('\n')
		if err == nil && (set[0] != '+' || replicas[0] != ':' || replicas == ":0\r\n") {
			return fmt.Errorf("SET and WAIT were answered with %q", set+replicas)
		}
		return err
	}
}

func command(words ...string) string {
	var made strings.Builder
	fmt.Fprintf(&made, "*%d\r\n", len(words))
	for _, word := range words {
		fmt.Fprintf(&made, "$%d\r\n%s\r\n", len(word), word)
	}
	return made.String()
}
