# ruby with_bunny.rb URL URL: publishes through the first broker, and consumes through the second.
require "bunny"

def same(found, expected)
  raise "found #{found.inspect}, expected #{expected.inspect}" unless found == expected
end

def inbox(queue, **options)
  Thread::Queue.new.tap { |all| queue.subscribe(**options) { |*delivery| all << delivery } }
end

connections = ARGV.map { |url| Bunny.new(url).start }
here, there = connections.map(&:create_channel)
dead = there.queue("", exclusive: true)
rules = { "x-dead-letter-exchange" => "", "x-dead-letter-routing-key" => dead.name }
jobs = there.queue("ruby", durable: true, arguments: rules).bind(there.topic("ruby"), routing_key: "job.*")

returned = Thread::Queue.new
exchange = here.topic("ruby")
exchange.on_return { |info, _, _| returned << info.reply_code }
here.confirm_select
100.times { |number| exchange.publish(number.to_s, routing_key: "job.new", headers: { "n" => number }) }
exchange.publish("lost", routing_key: "other", mandatory: true)
same(here.wait_for_confirms, true)
same(returned.pop, 312)
same(jobs.message_count, 100)

there.prefetch(10)
deliveries = inbox(jobs, manual_ack: true)
100.times do |number|
  info, properties, body = deliveries.pop
  same([body, properties[:headers]["n"]], [number.to_s, number])
  number == 99 ? there.reject(info.delivery_tag, false) : there.ack(info.delivery_tag)
end
_, properties, body = inbox(dead).pop
same([body, properties[:headers]["x-death"][0]["reason"]], %w[99 rejected])

connections.each(&:close)
puts "complete"
