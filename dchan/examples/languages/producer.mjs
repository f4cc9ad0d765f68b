import { push } from "./dchan.mjs";

console.log(await push("greetings", { name: process.argv[2] }));
