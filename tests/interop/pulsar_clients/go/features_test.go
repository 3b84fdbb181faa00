// Each test is a scenario.
package features

import (
	"bytes"
	"math/rand"
	"os"
	"reflect"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func TestMessageFields(*testing.T) {
	consumer := subscribe(consumerOptions{})
	sent := outgoing{
		Payload: []byte{0, 255}, Key: "k", OrderingKey: "o",
		Properties: map[string]string{"a": "ä"}, EventTime: time.UnixMilli(1234),
	}
	for _, options := range []producerOptions{single, batching} {
		producer := newProducer(options)
		id := sendAll(producer, &sent)[0]
		got := next(consumer)
		expect(sent, outgoing{
			Payload: got.Payload(), Key: got.Key(), OrderingKey: got.OrderingKey(),
			Properties: got.Properties(), EventTime: got.EventTime(),
		})
		expect(producer.Name(), got.ProducerName())
		expect(id.String(), got.ID().String())
	}
}

func TestLookupAndPartitions(*testing.T) {
	ask("partition", topic, "8")
	expect(8, len(must(client.TopicPartitions(topic))))
	consumer := subscribe(consumerOptions{})
	send(newProducer(single), 0, 70)
	received := take(consumer, 70)
	expect(numbers(0, 70), sorted(received))
	expectKeysInOrder(received)
}

func TestLookupOverHttp(t *testing.T) {
	client = connect(os.Getenv("HTTP_URL"), nil)
	TestLookupAndPartitions(t)
	send(newProducer(producerOptions{Topic: topic + "-new"}), 0, 1)
}

func TestAddedPartitions(*testing.T) {
	ask("partition", topic, "2")
	consumer := subscribe(consumerOptions{AutoDiscoveryPeriod: time.Second})
	ask("grow", topic, "3")
	send(newProducer(producerOptions{Topic: topic + "-partition-2"}), 0, 1)
	expect(numbers(0, 1), texts(take(consumer, 1)))
}

func TestPatterns(*testing.T) {
	ask("partition", topic+"-a1", "2")
	consumer := subscribe(consumerOptions{TopicsPattern: topic + "-a.*", AutoDiscoveryPeriod: time.Second})
	send(newProducer(producerOptions{Topic: topic + "-b"}), 100, 105)
	send(newProducer(producerOptions{Topic: topic + "-a1"}), 0, 5)
	send(newProducer(producerOptions{Topic: topic + "-a2"}), 5, 10)
	expect(numbers(0, 10), sorted(take(consumer, 10)))
}

func TestBatching(*testing.T) {
	consumer := subscribe(consumerOptions{ReceiverQueueSize: 4})
	ids := send(newProducer(batching), 0, 35)
	received := take(consumer, 35)
	expect(numbers(0, 35), texts(received))
	expect(ids[19].EntryID(), received[19].ID().EntryID())
	expect(9, received[19].ID().BatchIdx())
}

func TestBatchingByKey(*testing.T) {
	options := batching
	options.BatcherBuilderType, options.BatchingMaxMessages = pulsar.KeyBasedBatchBuilder, 30
	expectKeysApart(options)
}

func TestKeySharedSubscription(*testing.T) {
	expectKeysApart(single)
}

func expectKeysApart(options producerOptions) {
	byKey := consumerOptions{Type: pulsar.KeyShared}
	first, second := subscribe(byKey), subscribe(byKey)
	send(newProducer(options), 0, 140)
	shares := share(first, second, 140)
	expect(7, expectKeysInOrder(shares[0])+expectKeysInOrder(shares[1]))
}

func TestCompression(*testing.T) {
	consumer := subscribe(consumerOptions{})
	message := outgoing{Payload: bytes.Repeat([]byte("compressible "), 2000)}
	for _, kind := range []pulsar.CompressionType{pulsar.LZ4, pulsar.ZLib, pulsar.ZSTD, pulsar.SNAPPY} {
		for _, options := range []producerOptions{single, batching} {
			options.CompressionType = kind
			sendAll(newProducer(options), &message, &message)
			expect(message.Payload, next(consumer).Payload())
			expect(message.Payload, next(consumer).Payload())
		}
	}
}

func TestChunking(*testing.T) {
	payload := make([]byte, 12<<20)
	rand.New(rand.NewSource(1)).Read(payload)
	consumer := subscribe(consumerOptions{})
	producer := newProducer(producerOptions{Name: "named", DisableBatching: true, EnableChunking: true})
	sendAll(producer, &outgoing{Payload: payload})
	message := next(consumer)
	expect(true, bytes.Equal(payload, message.Payload()))
	check(consumer.Ack(message))
	consumer.Close()
	send(producer, 0, 1)
	expect(numbers(0, 1), texts(take(subscribe(consumerOptions{}), 1)))
}

func TestEncryption(*testing.T) {
	keys := crypto.NewFileKeyReader(os.Getenv("PUBLIC_KEY"), os.Getenv("PRIVATE_KEY"))
	consumer := subscribe(consumerOptions{Decryption: &pulsar.MessageDecryptionInfo{KeyReader: keys}})
	for _, options := range []producerOptions{single, batching} {
		options.CompressionType = pulsar.LZ4
		options.Encryption = &pulsar.ProducerEncryptionInfo{KeyReader: keys, Keys: []string{"key"}}
		send(newProducer(options), 0, 15)
		expect(numbers(0, 15), texts(take(consumer, 15)))
	}
}

func TestDeduplication(*testing.T) {
	ask("deduplicate")
	subscribe(consumerOptions{}).Close()
	for _, end := range []int64{3, 5} {
		producer := newProducer(producerOptions{Name: "named", DisableBatching: true})
		for number := range end {
			sendAll(producer, &outgoing{SequenceID: &number, Payload: []byte(strconv.Itoa(int(number)))})
		}
		producer.Close()
		ask("hand_off", topic)
	}
	expect(numbers(0, 5), readAll(newReader(readerOptions{})))
}

func TestAccessModes(*testing.T) {
	exclusive := producerOptions{ProducerAccessMode: pulsar.ProducerAccessModeExclusive}
	first := newProducer(exclusive)
	expectIn(failure(tryProducer(exclusive)), "ProducerFenced")
	expectIn(failure(tryProducer(single)), "ProducerBusy")
	waiting := make(chan pulsar.Producer, 1)
	go func() {
		waiting <- newProducer(producerOptions{ProducerAccessMode: pulsar.ProducerAccessModeWaitForExclusive})
	}()
	time.Sleep(500 * time.Millisecond)
	send(first, 0, 1)
	expect(0, len(waiting))
	first.Close()
	send(<-waiting, 1, 2)
	expect(numbers(0, 2), readAll(newReader(readerOptions{})))
}

func TestExclusiveSubscription(*testing.T) {
	consumer := subscribe(consumerOptions{})
	expectIn(failure(trySubscribe(consumerOptions{})), "ConsumerBusy")
	check(consumer.Unsubscribe())
	subscribe(shared)
}

func TestFailoverSubscription(*testing.T) {
	first := subscribe(consumerOptions{Type: pulsar.Failover, Name: "a"})
	second := subscribe(consumerOptions{Type: pulsar.Failover, Name: "b"})
	send(newProducer(single), 0, 10)
	check(first.AckCumulative(take(first, 10)[3]))
	first.Close()
	expect(numbers(4, 10), texts(take(second, 6)))
}

func TestSharedSubscription(*testing.T) {
	options := consumerOptions{Type: pulsar.Shared, ReceiverQueueSize: 5}
	first, second := subscribe(options), subscribe(options)
	// A consumer's share of a batch is larger than its queue.
	send(newProducer(producerOptions{BatchingMaxMessages: 50, BatchingMaxPublishDelay: time.Hour}), 0, 100)
	shares := share(first, second, 100)
	expect(true, len(shares[0]) > 0 && len(shares[1]) > 0)
}

func TestReaders(*testing.T) {
	expect(false, newReader(readerOptions{}).HasNext())
	holder, producer := subscribe(consumerOptions{}), newProducer(batching)
	ids := send(producer, 0, 25)
	expect(numbers(0, 25), readAll(newReader(readerOptions{})))
	expect(numbers(14, 25), readAll(newReader(readerOptions{StartMessageID: ids[13]})))
	expect(numbers(13, 25), readAll(newReader(readerOptions{StartMessageID: ids[13], StartMessageIDInclusive: true})))
	last := must(holder.GetLastMessageIDs())[0]
	expect([]int64{ids[24].EntryID(), 4}, []int64{last.EntryID(), int64(last.BatchIdx())})
	latest := newReader(readerOptions{StartMessageID: pulsar.LatestMessageID()})
	send(producer, 25, 26)
	expect("25", string(must(latest.Next(ctx)).Payload()))
}

func TestSeek(*testing.T) {
	consumer, producer := subscribe(consumerOptions{StartMessageIDInclusive: true}), newProducer(single)
	ids := send(producer, 0, 5)
	time.Sleep(50 * time.Millisecond)
	between := time.Now()
	time.Sleep(50 * time.Millisecond)
	send(producer, 5, 10)
	check(consumer.AckCumulative(take(consumer, 10)[9]))
	check(consumer.Seek(ids[3]))
	expect(numbers(3, 10), texts(take(consumer, 7)))
	check(consumer.SeekByTime(between))
	expect(numbers(5, 10), texts(take(consumer, 5)))
}

func TestIndividualAcknowledgement(*testing.T) {
	consumer := subscribe(shared)
	send(newProducer(single), 0, 6)
	received := take(consumer, 6)
	check(consumer.Ack(received[1]))
	check(consumer.AckIDList([]pulsar.MessageID{received[3].ID(), received[4].ID()}))
	consumer.Close()
	expect([]string{"0", "2", "5"}, sorted(take(subscribe(shared), 3)))
}

func TestCumulativeAcknowledgement(*testing.T) {
	consumer := subscribe(consumerOptions{})
	send(newProducer(batching), 0, 30)
	check(consumer.AckCumulative(take(consumer, 30)[19]))
	consumer.Close()
	expect(numbers(20, 30), texts(take(subscribe(consumerOptions{}), 10)))
}

func TestAcknowledgementWithinBatch(*testing.T) {
	send(newProducer(batching), 0, 10)
	for round := range 3 {
		consumer := subscribe(consumerOptions{Type: pulsar.Shared, EnableBatchIndexAcknowledgment: true})
		received := take(consumer, 10-2*round)
		expect(numbers(round, 10-round), texts(received))
		check(consumer.Ack(received[0]))
		check(consumer.Ack(received[len(received)-1]))
		consumer.Close()
	}
}

func TestNegativeAcknowledgementAndDeadLetters(*testing.T) {
	dead := subscribe(consumerOptions{Topic: topic + "-dead"})
	consumer := subscribe(consumerOptions{
		Type: pulsar.Shared, NackRedeliveryDelay: 100 * time.Millisecond,
		DLQ: &pulsar.DLQPolicy{MaxDeliveries: 3, DeadLetterTopic: topic + "-dead"},
	})
	send(newProducer(single), 0, 2)
	check(consumer.Ack(next(consumer)))
	for count := range uint32(3) {
		message := next(consumer)
		expect(count, message.RedeliveryCount())
		consumer.Nack(message)
	}
	expect(numbers(1, 2), texts(take(dead, 1)))
}

func TestRetryTopic(*testing.T) {
	consumer := subscribe(consumerOptions{Type: pulsar.Shared, RetryEnable: true})
	send(newProducer(single), 0, 1)
	consumer.ReconsumeLater(next(consumer), 100*time.Millisecond)
	again := next(consumer)
	expect("0", string(again.Payload()))
	expectIn(again.Topic(), "RETRY")
}

func TestDelayedDelivery(*testing.T) {
	consumer, due := subscribe(shared), time.Now().Add(4*time.Second)
	sendAll(newProducer(batching),
		&outgoing{Payload: []byte("never"), DeliverAfter: time.Hour},
		&outgoing{Payload: []byte("later"), DeliverAt: due})
	expect("later", string(next(consumer).Payload()))
	// Pulsar may deliver one tick of its timer early.
	expect(true, time.Until(due) < 1500*time.Millisecond)
}

func TestNonPersistentTopic(*testing.T) {
	producer := newProducer(producerOptions{Topic: "non-" + topic})
	send(producer, 0, 1)
	consumer := subscribe(consumerOptions{Topic: "non-" + topic})
	// Messages are dropped until the broker has the consumer's permits.
	until(func() bool {
		send(producer, 1, 2)
		return len(consumer.Chan()) > 0
	})
	expect(numbers(1, 2), texts(take(consumer, 1)))
}

func TestHandOff(*testing.T) {
	ask("deduplicate")
	consumer := subscribe(consumerOptions{})
	producer := newProducer(producerOptions{DisableBatching: true, SendTimeout: -1})
	var moved atomic.Bool
	go func() {
		ask("hand_off", topic)
		ask("hand_off", topic)
		moved.Store(true)
	}()
	count := 0
	for last := false; !last; count += 20 {
		last = moved.Load()
		send(producer, count, count+20)
		time.Sleep(10 * time.Millisecond)
	}
	// Nothing is acknowledged, so messages may come again.
	for wanted := 0; wanted < count; {
		if number := must(strconv.Atoi(string(next(consumer).Payload()))); number >= wanted {
			expect(wanted, number)
			wanted++
		}
	}
	expect(numbers(0, count), readAll(newReader(readerOptions{})))
}

func TestTokenRefresh(*testing.T) {
	client = connect(os.Getenv("SERVICE_URL"), pulsar.NewAuthenticationTokenFromSupplier(func() (string, error) {
		return ask("token", "application", "5"), nil
	}))
	consumer, producer := subscribe(consumerOptions{}), newProducer(single)
	// After a reconnection, the unacknowledged messages would come again.
	for number := range 24 {
		send(producer, number, number+1)
		expect(numbers(number, number+1), texts(take(consumer, 1)))
		time.Sleep(500 * time.Millisecond)
	}
}

func TestTokenRefusal(*testing.T) {
	client = connect(os.Getenv("SERVICE_URL"), pulsar.NewAuthenticationToken(ask("token", "stranger", "600")))
	expectIn(failure(tryProducer(single)), "AuthorizationError")
	expectIn(failure(trySubscribe(shared)), "AuthorizationError")
}

func TestCompaction(*testing.T) {
	subscribe(consumerOptions{SubscriptionName: "holder"}).Close()
	producer := newProducer(single)
	send(producer, 0, 25)
	sendAll(producer, &outgoing{Key: "k0"})
	ask("compact", topic)
	send(producer, 25, 26)
	compacted := []string{"18", "19", "20", "22", "23", "24", "25"}
	expect(compacted, readAll(newReader(readerOptions{ReadCompacted: true})))
	expect(compacted, texts(take(subscribe(consumerOptions{ReadCompacted: true}), 7)))
	expect(numbers(0, 25), texts(take(subscribe(consumerOptions{SubscriptionName: "holder"}), 25)))
}

func TestCompactionAndTableView(*testing.T) {
	schema := pulsar.NewStringSchema(nil)
	producer := newProducer(producerOptions{Schema: schema, DisableBatching: true})
	sendAll(producer, &outgoing{Key: "a", Value: "old"}, &outgoing{Key: "a", Value: "new"})
	ask("compact", topic)
	table := must(client.CreateTableView(pulsar.TableViewOptions{
		Topic: topic, Schema: schema, SchemaValueType: reflect.TypeOf(new(string)),
	}))
	expect("new", *table.Get("a").(*string))
	sendAll(producer, &outgoing{Key: "b", Value: "live"})
	until(func() bool { return table.ContainsKey("b") })
}

type order struct {
	Item  string `json:"item" avro:"item"`
	Count int    `json:"count" avro:"count"`
}

func record(moreFields string) string {
	fields := "{'name': 'item', 'type': 'string'}" + moreFields
	return strings.ReplaceAll("{'type': 'record', 'name': 'Order', 'fields': ["+fields+"]}", "'", `"`)
}

func TestSchemaTypes(*testing.T) {
	exchange := func(name string, schema pulsar.Schema, sent, received any) {
		consumer := subscribe(consumerOptions{Topic: topic + name, Schema: schema})
		sendAll(newProducer(producerOptions{Topic: topic + name, Schema: schema}), &outgoing{Value: sent})
		check(next(consumer).GetSchemaValue(received))
		other := producerOptions{Topic: topic + name, Schema: pulsar.NewStringSchema(nil)}
		expectIn(failure(tryProducer(other)), "IncompatibleSchema")
	}
	var fromAvro, fromJSON order
	var fromProtobuf wrapperspb.StringValue
	exchange("avro", pulsar.NewAvroSchema(record(""), nil), order{Item: "tea"}, &fromAvro)
	exchange("json", pulsar.NewJSONSchema(record(""), nil), order{Item: "tea"}, &fromJSON)
	exchange("protobuf", pulsar.NewProtoNativeSchemaWithMessage(&fromProtobuf, nil), wrapperspb.String("tea"), &fromProtobuf)
	expect([]string{"tea", "tea", "tea"}, []string{fromAvro.Item, fromJSON.Item, fromProtobuf.Value})
}

func TestSchemaEvolution(*testing.T) {
	first := pulsar.NewAvroSchema(record(""), nil)
	second := pulsar.NewAvroSchema(record(", {'name': 'count', 'type': 'int', 'default': 1}"), nil)
	producer, consumer := newProducer(producerOptions{Schema: first}), subscribe(consumerOptions{Schema: first})
	sendAll(producer, &outgoing{Value: order{"tea", 2}, Schema: second})
	message, received := next(consumer), order{}
	check(message.GetSchemaValue(&received))
	expect(order{"tea", 2}, received)
	expect([]byte{0, 0, 0, 0, 0, 0, 0, 1}, message.SchemaVersion())
	incompatible := pulsar.NewAvroSchema(record(", {'name': 'price', 'type': 'int'}"), nil)
	expectIn(failure(tryProducer(producerOptions{Schema: incompatible})), "price")
}

func TestTransactions(*testing.T) {
	producer, consumer := newProducer(single), subscribe(shared)
	aborted, committed := must(client.NewTransaction(time.Minute)), must(client.NewTransaction(time.Minute))
	sendAll(producer, &outgoing{Payload: []byte("0"), Transaction: aborted}, &outgoing{Payload: []byte("1"), Transaction: committed})
	ask("hand_off", topic)
	check(aborted.Abort(ctx))
	check(committed.Commit(ctx))
	expect(numbers(1, 2), texts(take(consumer, 1)))
	if ask("is_pulsar") == "" {
		delayed := &outgoing{Payload: []byte("x"), DeliverAfter: time.Minute, Transaction: must(client.NewTransaction(time.Minute))}
		expectIn(failure(producer.Send(ctx, delayed)), "cannot have delayed messages")
	}
	send(producer, 2, 3)
	expect(numbers(2, 3), texts(take(consumer, 1)))
}
