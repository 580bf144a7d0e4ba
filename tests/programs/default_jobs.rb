# A Sidekiq application with default settings. Its job appends its argument to a file.
require "sidekiq"

ENV["REDIS_URL"] = ENV.fetch("PICCOLO_URL")

class Note
  include Sidekiq::Worker

  def perform(job)
    File.write("done", "#{job}\n", mode: "a")
  end
end
