// A site with express-session in the Redis at the given URL. Each visit renews the session.

import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";

const client = await createClient({ url: process.argv[2] }).connect();
const store = new RedisStore({ client, prefix: "s/express:" });
const site = express();

site.use(session({ store, secret: "only for this test", resave: false, saveUninitialized: false }));
site.get("/login", (request, response) => response.send((request.session.user = "ann")));
site.get("/page", (request, response) => response.send(request.session.user ?? "nobody"));
site.get("/logout", (request, response) => request.session.destroy((error) => response.send(error?.message ?? "nobody")));

const server = site.listen(0, "127.0.0.1", () => console.log(`listening on 127.0.0.1:${server.address().port}`));
