# frozen_string_literal: true

# A producer or worker of Sidekiq: see queues.go.
ENV['REDIS_URL'] = "redis://127.0.0.1:#{ARGV[1]}/0" if $PROGRAM_NAME == __FILE__
exec('sidekiq', '-c', '2', '-r', './jobs.rb') if ARGV[0] == 'work'

require 'sidekiq'

# Note is the job.
class Note
  include Sidekiq::Worker

  # @param number [Integer]
  # @return [void]
  def perform(number)
    $stdout.syswrite("job #{number}\n")
  end
end

Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :warn)
if ARGV[0] == 'produce'
  $stdin.each_line do |line|
    Note.perform_async(line.to_i)
    Note.new.perform(line.to_i)
  end
end
