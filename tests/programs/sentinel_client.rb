# Sidekiq in Sentinel mode. See `SentinelPrograms` in test_sentinel_clients.py.
require "sidekiq"

$stdout.sync = true
sentinels = ENV["SENTINELS"].split(",").map { |address| %i[host port].zip(address.split(":")).to_h }
options = { url: "redis://mymaster", sentinels: sentinels, role: :master }
options[:password] = ENV["PASSWORD"] unless ENV["PASSWORD"].empty?
Sidekiq.configure_server { |config| config.redis = options }
Sidekiq.configure_client { |config| config.redis = options }

class Report
  include Sidekiq::Worker

  def perform(number)
    print "ok #{number}\n"
  end
end

unless Sidekiq.server?
  (0..).each do |number|
    Report.perform_async(number)
    print "ok #{number}\n"
  rescue Redis::BaseError => error
    print "error #{number} #{error.message}\n"
  ensure
    sleep 0.02
  end
end
