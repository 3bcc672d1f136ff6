# Uses the cache of Rails, which swallows errors. So each step looks at its effect. The argument is the port.
require "active_support"
require "active_support/cache"
require "active_support/core_ext/numeric/time"

def expect(found, expected) = found == expected || raise("expected #{expected.inspect}, found #{found.inspect}")

pages = (1..20).to_h { |number| ["page/#{number}", "text #{number}"] }
[nil, "shop"].each do |namespace|
  cache = ActiveSupport::Cache.lookup_store(
    :redis_cache_store, url: "redis://127.0.0.1:#{ARGV[0]}/1", namespace: namespace, read_timeout: 60
  )
  cache.write_multi(pages)
  expect cache.read_multi(*pages.keys), pages
  cache.fetch_multi("a", "b", "c", expires_in: 1.hour, &:upcase)
  expect cache.read_multi("a", "b", "c").values, %w[A B C]
  expect [cache.increment("visits", 2), cache.write("a", "x", unless_exist: true)], [2, false]
  expect cache.delete_multi(%w[a b]), 2
  cache.delete_matched("page/1*")
  expect cache.read_multi(*pages.keys).size, 9
  cache.clear
  expect cache.read_multi("c", *pages.keys), {}
end
puts "ok"
