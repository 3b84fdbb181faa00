// mqtt_devices PUBLISH_PORT SUBSCRIBE_PORT DEVICES SECONDS
//
// Each device publishes 100 bytes with QoS 1, and waits for the acknowledgement before the next.
// One subscriber gets all messages with QoS 1. The rate counts the time until it has the last.
package main

import (
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

func must(token mqtt.Token) {
	if !token.WaitTimeout(time.Minute) || token.Error() != nil {
		panic(fmt.Sprint("a request failed: ", token.Error()))
	}
}

func connect(port string, id string) mqtt.Client {
	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://127.0.0.1:" + port).SetClientID(id))
	must(client.Connect())
	return client
}

func main() {
	count, _ := strconv.Atoi(os.Args[3])
	seconds, _ := strconv.Atoi(os.Args[4])
	var sent, received atomic.Int64
	must(connect(os.Args[2], "reader").Subscribe("devices/#", 1, func(mqtt.Client, mqtt.Message) { received.Add(1) }))
	devices := make([]mqtt.Client, count)
	for number := range devices {
		devices[number] = connect(os.Args[1], fmt.Sprint("device-", number))
	}
	var running sync.WaitGroup
	began := time.Now()
	for number, device := range devices {
		running.Add(1)
		go func(topic string, device mqtt.Client) {
			defer running.Done()
			for time.Since(began).Seconds() < float64(seconds) {
				must(device.Publish(topic, 1, false, make([]byte, 100)))
				sent.Add(1)
			}
		}(fmt.Sprint("devices/", number), device)
	}
	running.Wait()
	for received.Load() < sent.Load() && time.Since(began).Seconds() < float64(seconds+120) {
		time.Sleep(time.Millisecond)
	}
	rate := float64(received.Load()) / time.Since(began).Seconds()
	fmt.Printf(`{"messages_per_s": %.0f, "missing": %d}`+"\n", rate, sent.Load()-received.Load())
}
