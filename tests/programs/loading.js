// Connects with ioredis 5 and its default settings, and prints what it reads and how often it had to connect.
const Redis = require("ioredis5");

const client = new Redis(process.argv[2]);
let connects = 0;
client.on("connect", () => connects++);
client.on("error", (error) => console.log(error.message));
client.get("key").then((value) => {
  console.log(value, connects);
  client.disconnect();
});
