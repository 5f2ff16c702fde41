import { shop } from "./dist/shop.js";

await shop(process.argv[2] ?? "http://127.0.0.1:8080");
