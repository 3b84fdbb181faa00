// node mqttjs.js PUBLISHER_URL SUBSCRIBER_URL VERSION
const assert = require("node:assert");
const mqtt = require("mqtt");

async function main([first, second, version]) {
  const options = { protocolVersion: Number(version), reconnectPeriod: 0 };
  const [publisher, subscriber] = await Promise.all([first, second].map((url) => mqtt.connectAsync(url, options)));
  const sent = Array.from({ length: 200 }, (_, number) => String(number));
  const received = [];
  const complete = new Promise((resolve) =>
    subscriber.on("message", (_topic, payload) => received.push(String(payload)) === sent.length && resolve()),
  );
  await subscriber.subscribeAsync("js/+", { qos: 2 });
  for (let at = 0; at < sent.length; at += 10) {  // Mosquitto drops what exceeds 20 in flight
    await Promise.all(sent.slice(at, at + 10).map((payload) => publisher.publishAsync("js/a", payload, { qos: 2 })));
  }
  await complete;
  assert.deepStrictEqual(received, sent);
  await Promise.all([publisher.endAsync(), subscriber.endAsync()]);
  console.log("complete");
}

main(process.argv.slice(2));
