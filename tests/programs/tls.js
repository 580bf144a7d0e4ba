// Connects with ioredis and a client certificate, and prints the results of a transaction.
const { readFileSync } = require("node:fs");
const Redis = require("ioredis");

const [ca, cert, key] = process.argv.slice(3).map((path) => readFileSync(path));
const client = new Redis(process.argv[2], { tls: { ca, cert, key }, retryStrategy: null });
client
  .multi()
  .append("clients", " ioredis")
  .get("clients")
  .exec()
  .then((results) => console.log(results[1][1]))
  .then(() => client.quit());
