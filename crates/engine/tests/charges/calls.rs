//! The values and calls of this test and `benches/steps.rs`. A new command needs a call here, with the arguments that make it allocate most.

/// Each key with the calls that fill it. A call with `@` runs for each element, with its number.
pub(crate) const FILLS: [(&str, &str); 14] = [
    ("string", "set string TEXT"),
    ("short", "set short SHORT"),
    ("number", "set number 1"),
    ("list", "rpush list #~..."),
    ("set", "sadd set #~..."),
    ("hash", "hset hash #&#~...; hexpire hash 1000 fields 1 1"),
    ("zset", "zadd zset 1&#~..."),
    ("geo", "geoadd geo 1&1&#~..."),
    ("hll", "pfadd hll #..."),
    (
        "stream",
        "xadd stream @ f @~; xgroup create stream g 0; xgroup create stream new 0; xreadgroup group g c streams stream >",
    ),
    ("array", "arset array 0 #~..."),
    ("json", "json.set json $ DOCUMENT"),
    ("filter", "bf.reserve filter 1e-60 %; bf.madd filter #..."),
    (
        "vectors",
        r#"vadd vectors values 2 @ 1 @~ noquant ef 10 setattr {"a":"@~"}"#,
    ),
];

/// Its tables take much more than the list that it reads.
pub(crate) const SCRIPT: &str = "local t = {} for i, it in ipairs(redis.call('lrange', KEYS[1], 0, -1)) do t[i] = {it .. it, {}} end return t";

/// Calls that succeed, each ended by `;` or a line break.
///
/// `%` is the number of elements, and `~` pads a word to the length of an element. `a&b...` repeats the words `a b` for each element,
/// with `#` as its number. `TEXT`, `SHORT`, `DOCUMENT`, `RECORD`, `SCRIPT`, its `DIGEST` and `LIBRARY` are values,
/// and `DUMP:key` is a payload.
pub(crate) const CALLS: &str = r##"
get string; set string TEXT get; setnx new TEXT; setex string 9 TEXT; psetex string 9 TEXT; getex string ex 9; getdel string
getset string x; delex string ifeq TEXT; delifeq string TEXT; digest string; append string x; strlen string
incr number; decr number; incrby number 2; decrby number 2; incrbyfloat number 1e300; increx number
mget string string...; mset #&#~...; msetnx #&#~...; msetex % #&#~... ex 9; getrange string 0 -1; substr string 0 -1
setrange string 1000000 x; lcs short short2; lcs short short2 idx withmatchlen; lcs short short2 len

setbit string 8000000 1; getbit string 1; bitcount string; bitpos string 0; bitop or new string string2; bitop not string string
bitop diff new string string2; bitfield string incrby&u8&#&1...; bitfield_ro string get&u8&#...
pfadd hll a#...; pfcount hll hll2; pfcount hll hll...; pfmerge hll hll2; pfdebug getreg hll; pfselftest

del list set hash zset stream json; unlink list vectors; exists list...; touch list...; type list; rename string new
renamenx list new; move list 1; dbsize; flushdb; flushall; swapdb 0 1; randomkey; keys *; scan 0 count 1000000
copy string new; copy list new; copy hash hash2 replace; copy set new; copy zset new; copy stream new; copy json json2 replace
copy array new; copy filter new; copy vectors new; object encoding list
expire string 9; pexpire list 9; expireat hash 9; pexpireat json 9000; persist string; ttl string; pttl string
expiretime string; pexpiretime string
dump string; dump list; dump set; dump hash; dump zset; dump stream; dump array; dump json; dump filter; dump vectors
restore new 0 DUMP:string; restore new 0 DUMP:list; restore new 0 DUMP:set; restore hash 0 DUMP:hash replace
restore new 0 DUMP:zset; restore new 0 DUMP:stream; restore new 0 DUMP:array; restore json 0 DUMP:json replace
restore new 0 DUMP:filter; restore new 0 DUMP:vectors; restore-asking list 0 DUMP:list replace
sort list alpha; sort set alpha store new; sort list by k:* alpha get k:* get # store new; sort_ro zset alpha limit 0 1
sort_ro list by k:* alpha get k:*

lpush list #~...; rpush list x; lpushx list x; rpushx list #~...; lpop list %; rpop list; llen list; lrange list 0 -1
lindex list -1; lset list 0 x; linsert list after 2~ x; lrem list 0 2~; ltrim list 1 -2; lpos list 2~ count 0
blpop list 0; brpop list 0; blmove list list2 left right 0; brpoplpush list list2 0; lmove list list left right
rpoplpush list new; lmpop 1 list left count %; blmpop 0 1 list right count %

sadd set a#~...; sadd set x; srem set #~...; sismember set 1; smismember set #...; smembers set; scard set; spop set %; spop set 3
srandmember set %; srandmember set -100000; smove set set2 1~; sscan set 0 count 1000000; sscan set 0 match none count 1000000
sinter set set2; sintercard 2 set set2; sinterstore new set set2; sunion set set2; sunionstore set set set2
sdiff set new; sdiff set set2; sdiffstore new set none

hset hash a#&#~...; hset hash 1 TEXT; hsetnx hash x y; hmset hash #&y...; hget hash 1; hmget hash 1...; hgetall hash; hkeys hash
hvals hash; hlen hash; hstrlen hash 1; hexists hash 1; hdel hash #...; hincrby hash n 1; hincrbyfloat hash n 1
hscan hash 0 count 1000000; hrandfield hash % withvalues; hrandfield hash -100000 withvalues
hexpire hash 9 fields % #...; hpexpire hash 9 fields 1 2; hexpireat hash 9 fields % #...; hpexpireat hash 9 fields % #...
httl hash fields % #...; hpttl hash fields % #...; hexpiretime hash fields % #...; hpexpiretime hash fields % #...
hpersist hash fields % #...; hgetex hash ex 9 fields % 1...; hsetex hash ex 9 fields % #&y...; hgetdel hash fields % #...

zadd zset #&a#~...; zadd zset 2 x; zincrby zset 1 1~; zrem zset #~...; zscore zset 1; zmscore zset #...; zcard zset
zcount zset -inf +inf; zlexcount zset - +; zrank zset 1~; zrevrank zset 1~; zrandmember zset % withscores
zrandmember zset -100000 withscores; zscan zset 0 count 1000000; zpopmin zset %; zpopmax zset; bzpopmin zset 0; bzpopmax zset 0
zmpop 1 zset min count %; bzmpop 0 1 zset max count %; zunion 2 zset set withscores; zunionstore zset 2 zset zset2
zinter 2 zset zset2 withscores; zinterstore new 2 zset set; zintercard 2 zset zset2; zdiff 2 zset none; zdiff 2 zset zset2
zdiffstore new 2 zset none; zrange zset 0 -1 withscores; zrangestore new zset 0 -1; zrangebyscore zset -inf +inf withscores
zrevrangebyscore zset +inf -inf; zrangebylex zset - +; zrevrangebylex zset + -; zrevrange zset 0 -1
zremrangebyrank zset 1 -1; zremrangebyscore zset -inf +inf; zremrangebylex zset (1 +

geoadd geo 2&2&a#~...; geodist geo 1~ 2~; geohash geo #~...; geopos geo #~...
geosearch geo fromlonlat 1 1 byradius 9 km withcoord withdist withhash; geosearch geo fromlonlat 1 1 byradius 9 km asc count 1
geosearchstore new geo fromlonlat 1 1 bybox 9 9 km; geosearchstore new geo fromlonlat 1 1 bybox 9 9 km count 1
georadius geo 1 1 9 km store new; georadius geo 1 1 9 km withcoord; georadius_ro geo 1 1 9 km
georadiusbymember geo 1~ 9 km withdist; georadiusbymember_ro geo 1~ 9 km

xadd stream 99999999 #&#~...; xadd stream maxlen 1 99999999 f v; xlen stream; xrange stream - +; xrevrange stream + -; xdel stream #...
xtrim stream maxlen 1; xtrim stream maxlen 1 delref; xtrim stream minid % delref; xadd stream delref maxlen 1 99999999 f v
xtrim stream maxlen 1 acked; xsetid stream 99999999; xdelex stream delref ids % #...
xackdel stream g ids % #...; xack stream g #...; xnack stream g fail ids % #...; xcfgset stream idmp-maxsize 10; xidmprecord stream p i 1
xgroup create stream more 0; xgroup destroy stream g; xgroup delconsumer stream g c; xgroup setid stream g 0
xinfo stream stream; xinfo stream stream full count 0; xinfo groups stream; xinfo consumers stream g
xpending stream g; xpending stream g - + %; xclaim stream g d 0 #...; xclaim stream g d 0 1...; xautoclaim stream g d 0 0 count %
xread streams stream stream2 0 0; xreadgroup group new c streams stream >; xreadgroup group g c streams stream 0
xreadgroup group g d claim 0 streams stream >

arcount array; ardel array #...; ardelrange array 1 %; arget array 1; argetrange array 0 %; argrep array - + match 1 withvalues
argrep array - + re [0-9]+x*$; arinfo array full; arinsert array #~...; arlastitems array %; arlen array; armget array 1...
armset array #000&#~...; arnext array; arop array 0 % sum; arring array % #~...; arring array 3 x; arscan array 0 %; arseek array 1
arset array 1 x

json.set json $ DOCUMENT; json.set json $.n[*] 1.5; json.set json $.t 1; json.mset json $.t DOCUMENT json2 $.n[0] 1
json.merge json $ DOCUMENT; json.merge json $.o {"a":1}; json.get json; json.get json $..*; json.get json indent xxxx $.n $.s
json.get json $.n[?(@>1)]; json.mget json json2 $; json.del json $.n[*]; json.del json $..*; json.forget json $.o.*; json.clear json $.a[*]
json.type json $..*; json.resp json; json.toggle json $.b[*]; json.numincrby json $.n[*] 0.5; json.numincrby json $.n[0] 0.5
json.nummultby json $.n[*] 2; json.numpowby json $.n[*] 2; json.strlen json $.s[*]; json.strappend json $.s[*] "x"
json.objlen json $..*; json.objkeys json $.o; json.arrlen json $.a[*]; json.arrindex json $.s "none"; json.arrappend json $.a[*] 1
json.arrappend json $.n "x"; json.arrinsert json $.n 0 "#~"...; json.arrpop json $.a[*]; json.arrpop json $.s 0; json.arrtrim json $.s 1 -2
json.debug memory json $..*

bf.reserve new 0.01 1000000; bf.add filter x; bf.madd filter a#...; bf.insert new capacity 1000000 items #...; bf.exists filter 1
bf.mexists filter #...; bf.card filter; bf.info filter; bf.debug filter; bf.scandump filter 1; bf.loadchunk filter 2 x

vadd vectors values 2 1 2 new~ noquant; vrem vectors 1~; vsetattr vectors 1~ {"a":"~"}; vsim vectors values 2 1 1 count % withattribs
vsim vectors values 2 1 1 count 1 truth; vsim vectors values 2 1 1 count 1 ef 100000; vsim vectors values 2 1 1 filter .a==1 filter-ef 100000
vcard vectors; vdim vectors; vinfo vectors; vemb vectors 1~; vgetattr vectors 1~; vlinks vectors 1~ withscores; vismember vectors 1
vrandmember vectors -100000; vrange vectors - +; vloadchunk vectors RECORD

eval SCRIPT 1 list; eval_ro SCRIPT 1 list; evalsha DIGEST 1 list; evalsha_ro DIGEST 1 list; fcall copy 1 list; fcall_ro copy 1 list
eval return(redis.call('lpop',KEYS[1],%)) 1 list; eval return{redis.call('hset',KEYS[1],1,ARGV[1])} 1 hash TEXT; eval return(ARGV) 0 #~...
script load SCRIPT; script exists DIGEST...; script flush; function load replace LIBRARY; function list withcode; function dump
"##;
