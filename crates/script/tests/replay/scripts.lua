-- Scripts for `replay.rs`. Each begins at a line `--- name`. Add new ones; never change one.
--- arithmetic
local x, y = 0, 1.5
for i = 1, 40 do x = (x * 31 + i) % 1009 y = -y / 2 + 2 ^ (i % 3) - 1 / i end
return {x, y, 7 % -3, -7 % 3, 5.5 % 2, 1 / (0 % 5), 2 ^ 53 % 7, 1 % 0, 1 / math.floor(-0.0), math.floor(2.5)}
--- coercion
local n = ARGV[1]:len() + '0x10' * ' 2 ' - -'3'
for i = '1', '6', '2' do n = n + tonumber('00000000000000' .. i) % '7' + tonumber('1234567890123456789') end
return n .. 1e14 .. -0.0 .. 0.5
--- comparisons
local n, i, long = 0, 0, ('x'):rep(200)
while i < 30 do
  i = i + 1
  if i > 20 and i ~= 25 or not (3 <= i) then n = n + 1 elseif 'a' .. i < 'a2' then n = n + 10 end
  if long == ('x'):rep(200) and long <= long .. i then n = n + 100 end
  local truth = i == nil or i >= 0 / 0 or {} == {}
  if truth then break end
end
repeat local j = i i = i - 7 until j < 0
return {n, i}
--- numeric loops
local seen = {}
for i = 10, 1, -3 do seen[#seen + 1] = i i = 100 end
for i = 1, 0 do seen[#seen + 1] = 'never' end
for i = 0, 1, 0.25 do seen[#seen + 1] = i end
for i = 5, 5, 0 do seen[#seen + 1] = i if #seen > 12 then break end end
for i = 1, 0 / 0 do seen[#seen + 1] = 'nan' end
return seen
--- arrays and holes
local t, lengths = {1, 2, nil, 4, nil, nil, 7, nil}, {}
for i = 1, 70 do t[i * 3 % 67 + 1] = i % 5 ~= 0 and i or nil lengths[i] = #t end
table.insert(t, 2, 'two') table.remove(t, 1)
return {table.concat(lengths, ' '), #t, t[0], t[-1], t[1.5]}
--- keys of every type
local t, order = {}, {}
for _, key in ipairs({0, -1, 0.5, 2 ^ 32, 2 ^ 32 + 1, 2 ^ 52, -2 ^ 52, 2 ^ 53, 1 / 0, 1e-30, 1, 2, 3, true, false, '', 'a', t, type, function() end, cjson.null}) do
  t[key] = #order order[#order + 1] = t[key]
end
for key in pairs(t) do order[#order + 1] = tostring(key) end
return order
--- collisions and misses
local t, misses, order = {}, 0, {}
for i = 1, 60 do t['k' .. i] = i t[i + 0.5] = i end
for i = 1, 120, 3 do
  if not t['k' .. i] then misses = misses + 1 end
  if not t[i + 0.25] then t['k' .. i] = nil end
end
for i = 1, 20 do t['n' .. i] = i end
for key, value in next, t do order[#order + 1] = key t[key] = value + 1 end
return {misses, order}
--- equal constants of 63 and 64 bytes
local t = {['123456789012345678901234567890123456789012345678901234567890123'] = 1,
  ['1234567890123456789012345678901234567890123456789012345678901234'] = 2, call = 3}
local function read()
  return t['123456789012345678901234567890123456789012345678901234567890123']
    + t['1234567890123456789012345678901234567890123456789012345678901234'] + t.call
end
return read() + read()
--- calls
local function fib(n) if n < 2 then return n end return fib(n - 1) + fib(n - 2) end
local function none() end
local function three(a, b) return a, b, 3 end
local function count(n) if n == 0 then return tostring(n) end return count(n - 1) end
local a, b = none()
local c, d, e, f = three(1)
return {fib(8), count(30), tostring(a), tostring(b), c, tostring(d), e, tostring(f), three(4, 5, 6)}
--- deep recursion
local function depth(n) if n == 0 then return 0 end return 1 + depth(n - 1) end
return depth(300)
--- varargs
local function pack(first, ...) local a, b = ... return select('#', ...), b, ... end
local function old(...) return arg.n, arg[2] end
local many = {}
for i = 1, 90 do many[i] = i end
return {#{pack(unpack(many))}, old(7, 8, 9), (pack()), select(-2, pack(1, 2, 3))}
--- closures
local counters, total = {}, 0
for i = 1, 8 do
  local n = i
  counters[i] = function() return function(by) n = n + by total = total + n return n end end
end
for _, counter in ipairs(counters) do counter()(2) counter()(3) end
total = total * 2
return {total, tostring(counters[8])}
--- iterators
local function range(n) return function(_, i) if i < n then return i + 1, i * 2 end end, nil, 0 end
local sum = 0
for i, twice, none in range(9) do sum = sum + i + twice + (none or 0) end
for i in ipairs({5, 6, nil, 8}) do sum = sum + i end
for _, word in ('a=bc d=ef'):gmatch('(%a)=(%a+)') do sum = sum + #word end
for i in setmetatable({}, {__call = function(_, _, i) return not i and 4 or nil end}) do sum = sum + i end
return sum
--- metatables
local Base, log = {}, {}
Base.__index = Base
function Base:add(n) self.n = self.n + n return self end
for _, name in ipairs({'add', 'sub', 'mul', 'div', 'mod', 'pow', 'unm', 'concat', 'eq', 'lt', 'call'}) do
  Base['__' .. name] = function() log[#log + 1] = name return #log end
end
Base.__newindex = function(t, key, value) rawset(t, key, value * 2) end
local a, b = setmetatable({n = 1}, Base), setmetatable({n = 2}, Base)
local child = setmetatable({}, {__index = a, __newindex = b})
a:add(2):add(3) a.m = 4 child.k = 5
return {a + 1, 1 - a, a * b, a / 2, a % 2, 2 ^ a, -a, a .. 'x' .. 1, a == b, a == a, a < b, a <= b, a(), child.m, b.k, log, child.none}
--- inheritance with collisions
local Root, Class, object, sum = {}, {}, {}, 0
for i = 1, 30 do Root['r' .. i], Class['c' .. i], object['o' .. i], object[i + 0.5] = type, type, type, i end
setmetatable(Class, {__index = Root})
pcall(function() object[0 / 0] = 1 end)
pcall(function() object[nil] = 1 end)
setmetatable(object, {__index = Class})
for i = 1, 30 do
  sum = sum + #object:o3() + #object:c7() + #object:r11() + #object['r' .. i](1) + ('x'):len()
  object['o' .. i], object['n' .. i], object[i + 0.5] = type, i, nil
  object[i + 0.5] = object['none' .. i]
end
return {sum, pcall(function() return ('x'):none() end)}
--- caught errors
local t, texts, up = {}, {}, nil
for _, fails in ipairs({
  function() return t.a.b end,
  function() return up + 1 end,
  function() local s = 'x' return -s end,
  function() return #up end,
  function() return 1 < t end,
  function() return t <= t end,
  function() t[nil] = 1 end,
  function() t[0 / 0] = 1 end,
  function() up.x = 1 end,
  function() string.x = 1 end,
  function() undefined = 1 end,
  function() return undefined end,
  function() t:none() end,
  function() return t.none() end,
  function() return 'a' .. t end,
  function() for i = 1, t do end end,
  function() for _ in 5 do end end,
  function() math.floor() end,
  function() error('up', 2) end,
  function() error({err = 'table'}) end,
}) do
  texts[#texts + 1] = select(2, pcall(function()
    fails()
  end))
end
return {texts, xpcall(function() return t + 1 end, function(text) return #text end)}
--- uncaught error
local t = {}
for i = 1, 10 do
  t[i] = i
end
return t[1] +
  t[11]
--- coroutines
local co = coroutine.create(function(a)
  for i = 1, 4 do a = a + coroutine.yield(a, i) end
  for value in coroutine.yield do a = a + value end
  return coroutine.yield(a)
end)
local seen = {}
for i = 1, 9 do seen[i] = tostring(select(2, coroutine.resume(co, i ~= 7 and i or nil))) end
local wrapped = coroutine.wrap(function() coroutine.yield(1) local none return none.x end)
return {seen, wrapped(), pcall(wrapped)}
--- commands and the clock
local clock = {}
for i = 1, 12 do
  local key = KEYS[1] .. ':' .. i
  redis.log(redis.LOG_DEBUG, redis.call('echo', key), redis.call('echo', i / 10))
  clock[i] = os.clock() * 1e8
end
return {clock, redis.pcall('none').err}
--- libraries
local t = {}
for i = 1, 12 do t[i] = math.random(100) end
table.sort(t, function(a, b) return a > b end)
local text = cjson.encode({list = t, name = ('%5.2f %s'):format(1 / 3, 'x')})
return {text:gsub('%d+', function(n) return n + 1 end), cmsgpack.unpack(cmsgpack.pack(t)), cjson.decode(text).name, #(('y'):rep(2000) .. text)}
--- loaded text
local f = loadstring('local t = {call = 1, x = ...} return t.call + t.x, redis.call')
return {f(2), select(2, loadstring('return +')), pcall(loadstring('\nreturn #5', '=chunk'))}
--- garbage
local kept, filler = {}, ('x'):rep(9000)
for i = 1, 300 do
  local text = filler .. i
  local t = {text, function() return text end}
  if i % 40 == 0 then kept[#kept + 1] = tostring(t) .. tostring(t[2]) end
  for _ in pairs(t) do end
end
return kept
