# frozen_string_literal: true

# A backlog of Sidekiq: see queues_backlog.go.
require 'securerandom'
require 'sidekiq'
require 'sidekiq/api'
require 'sidekiq/scheduled'

THREADS = 32
Redis.silence_deprecations = true
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :warn)
Sidekiq.redis = { url: "redis://127.0.0.1:#{ARGV[1]}/0", size: THREADS }
$stdout.syswrite("job begins\n")
case ARGV[0]
when 'fill'
  (ENV.fetch('JOBS').to_i / 1000).times do
    Sidekiq::Client.push_bulk('class' => 'Note', 'args' => [[SecureRandom.hex(400)]] * 1000, 'at' => Time.now.to_f - 5)
  end
when 'due'
  Array.new(THREADS) { Thread.new { Sidekiq::Scheduled::Enq.new.enqueue_jobs } }.each(&:join)
else
  Sidekiq::Queue.new.clear
end
puts "job #{Sidekiq::Stats.new.enqueued}"
