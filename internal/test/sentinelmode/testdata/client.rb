# frozen_string_literal: true

# Uses redis-rb in Sentinel mode: see the type library in libraries_test.go.
require 'redis'

role, *ports = ARGV
sentinels = ports.map { |port| { host: '127.0.0.1', port: port.to_i } }
client = Redis.new(url: 'redis://mymaster', sentinels: sentinels, role: role == 'master' ? :master : :slave, timeout: 1)
$stdout.sync = true
$stdin.each_line(chomp: true) do |key|
  puts role == 'master' ? client.set(key, 1) : client.get(key)
rescue StandardError => e
  puts e.inspect
end
