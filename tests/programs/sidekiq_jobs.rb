# The Sidekiq job of test_programs.py. As a program, it enqueues one job for each line of its input, and prints `ok` or the error.
require "sidekiq"

ENV["REDIS_URL"] = ENV.fetch("PICCOLO_URL")

class Note
  include Sidekiq::Worker

  def perform(job)
    Sidekiq.redis { |redis| redis.sadd("done", [job]) }
  end
end

unless Sidekiq.server?
  $stdout.sync = true
  $stdin.each_line(chomp: true) do |job|
    Note.perform_async(job)
    puts "ok"
  rescue Redis::CommandError => error
    puts error.message
  end
end
