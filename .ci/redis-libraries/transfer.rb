# Moves 30 between two accounts with redis-rb. Another client spoils the first try. The argument is the port.
require "redis"

redis, other = Array.new(2) { Redis.new(host: "127.0.0.1", port: Integer(ARGV[0])) }
redis.mset("{bank}from", 90, "{bank}to", 0)
[true, false].each do |is_spoiled|
  redis.watch("{bank}from") do
    balance = Integer(redis.get("{bank}from"))
    other.incrby("{bank}from", 10) if is_spoiled
    done = redis.multi do |transaction|
      transaction.set("{bank}from", balance - 30)
      transaction.incrby("{bank}to", 30)
    end
    puts "aborted" unless done
  end
end
puts redis.mget("{bank}from", "{bank}to").join(" ")
