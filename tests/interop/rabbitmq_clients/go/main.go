// management URL: manages a virtual host with rabbit-hole, as Terraform's provider does.
package main

import (
	"fmt"
	"net/url"
	"os"
	"path"

	hole "github.com/michaelklishin/rabbit-hole/v3"
)

const host = "terraform"

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func same(found any, expected string) {
	if fmt.Sprint(found) != expected {
		panic(fmt.Sprintf("found %v, expected %s", found, expected))
	}
}

func main() {
	api := must(hole.NewClient(os.Args[1], "guest", "guest"))
	same(must(api.Overview()).RabbitMQVersion[:2], "4.")
	same(must(api.GetNode(must(api.ListNodes())[0].Name)).IsRunning, "true")
	same(must(api.HealthCheckAlarms()).Status, "ok")
	same(must(api.HealthCheckVirtualHosts()).Status, "ok")
	same(must(api.HealthCheckNodeIsQuorumCritical()).Status, "ok")
	same(must(api.HealthCheckProtocolListener(hole.AMQP091)).Status, "ok")
	same(must(api.HealthCheckPortListener(1)).Status, "failed")

	same(must(api.PutVhost(host, hole.VhostSettings{DefaultQueueType: "quorum"})).StatusCode, "201")
	same(must(api.GetVhost(host)).DefaultQueueType, "quorum")
	same(must(api.GetVhostLimits(host)), "[]")
	user := hole.UserSettings{Password: "a long secret", Tags: hole.UserTags{"administrator"}}
	must(api.PutUser("ann", user))
	same(must(api.GetUser("ann")).Tags, "[administrator]")

	must(api.DeclareExchange(host, "events", hole.ExchangeSettings{Type: "topic", Durable: true}))
	same(must(api.GetExchange(host, "events")).Type, "topic")
	limit := map[string]any{"x-max-length": 5}
	must(api.DeclareQueue(host, "jobs", hole.QueueSettings{Durable: true, Arguments: limit}))
	same(must(api.GetQueue(host, "jobs")).Arguments, "map[x-max-length:5 x-queue-type:quorum]")
	ttl := hole.PolicyDefinition{"message-ttl": 60000}
	must(api.PutPolicy(host, "ttl", hole.Policy{Pattern: "^jobs$", ApplyTo: "queues", Definition: ttl}))
	same(must(api.GetPolicy(host, "ttl")).Definition, "map[message-ttl:60000]")

	location := must(api.DeclareBinding(host, hole.BindingInfo{
		Source: "events", Destination: "jobs", DestinationType: "queue", RoutingKey: "a/b.#",
		Arguments: map[string]any{"n": 1},
	})).Header.Get("Location")
	binding := must(api.ListQueueBindingsBetween(host, "events", "jobs"))[0]
	same(binding.PropertiesKey, must(url.PathUnescape(path.Base(location))))
	message := hole.PublishOptions{
		RoutingKey: "a/b.c", Payload: "job", PayloadEncoding: "string",
		Properties: map[string]any{"delivery_mode": 2},
	}
	same(must(api.PublishToExchange(host, "events", message)).Routed, "true")
	same(must(api.PagedListQueuesWithParametersIn(host, url.Values{"page": {"1"}})).ItemCount, "1")
	must(api.ListConnections())
	must(api.ListConsumers())
	must(api.ListExchanges())
	must(api.ListUsers())

	same(must(api.DeleteBinding(host, binding)).StatusCode, "204")
	same(len(must(api.ListQueueBindingsBetween(host, "events", "jobs"))), "0")
	same(must(api.DeletePolicy(host, "ttl")).StatusCode, "204")
	same(must(api.DeleteUser("ann")).StatusCode, "204")
	same(must(api.DeleteVhost(host)).StatusCode, "204")
	_, err := api.GetQueue(host, "jobs")
	same(err.(hole.ErrorResponse).StatusCode, "404")
	fmt.Println("complete")
}
