/**
 * A client for each real resolver. `CLIENT NAME FAMILY` prints the page of a site. It tries only one address, because a
 * fallback would hide a closed one: the resolver's first choice for the family 0, and its last for 4 and 6.
 * `CLIENT ADDRESS` prints the name of an address.
 */
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { cache } from '../../../packaging/project.ts'
import { downloaded } from '../../downloads/catalog.ts'

/** nginx is the container's first process, and keeps its cache between requests. The others are programs. */
export const clients = ['glibc', 'musl', 'go', 'c-ares', 'nginx'] as const
export type Client = (typeof clients)[number]

const sources = {
  'client.c': String.raw`#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
static void fail(const char *step, const char *cause) { fprintf(stderr, "%s: %s\n", step, cause); exit(1); }
static void fetch(const struct sockaddr *address, socklen_t size) {
  char text[512];
  int fd = socket(address->sa_family, SOCK_STREAM, 0);
  getnameinfo(address, size, text, sizeof text, 0, 0, NI_NUMERICHOST);
  if (connect(fd, address, size) < 0) { perror(text); exit(1); }
  dprintf(fd, "GET / HTTP/1.0\r\n\r\n");
  for (int count; (count = read(fd, text, sizeof text)) > 0;) fwrite(text, 1, count, stdout);
}
static int familyOf(const char *word) { return *word == '4' ? AF_INET : *word == '6' ? AF_INET6 : AF_UNSPEC; }
#ifdef ARES
#include <ares.h>
static void found(void *family, int status, int timeouts, struct ares_addrinfo *result) {
  if (status) fail("lookup", ares_strerror(status));
  struct ares_addrinfo_node *node = result->nodes;
  while (familyOf(family) && node->ai_next) node = node->ai_next;
  fetch(node->ai_addr, node->ai_addrlen);
}
int main(int count, char **words) {
  ares_channel_t *channel;
  struct ares_options options = {0};
  struct ares_addrinfo_hints hints = {.ai_family = familyOf(words[2]), .ai_socktype = SOCK_STREAM};
  int status = ares_init_options(&channel, &options, ARES_OPT_EVENT_THREAD);
  if (status) fail("start", ares_strerror(status));
  ares_getaddrinfo(channel, words[1], "80", &hints, found, words[2]);
  ares_queue_wait_empty(channel, -1);
  ares_destroy(channel);
}
#else
int main(int count, char **words) {
  char name[256];
  struct addrinfo *node, hints = {.ai_family = count > 2 ? familyOf(words[2]) : 0, .ai_socktype = SOCK_STREAM};
  int status = getaddrinfo(words[1], "80", &hints, &node);
  if (!status && count == 2) status = getnameinfo(node->ai_addr, node->ai_addrlen, name, sizeof name, 0, 0, NI_NAMEREQD);
  if (status) fail("lookup", gai_strerror(status));
  while (hints.ai_family && node->ai_next) node = node->ai_next;
  if (count == 2) puts(name); else fetch(node->ai_addr, node->ai_addrlen);
}
#endif`,
  'client.go': String.raw`package main
import ("context"; "fmt"; "io"; "log"; "net"; "os"; "strings")
func must[T any](value T, failure error) T { if failure != nil { log.Fatal(failure) }; return value }
func main() {
  log.SetFlags(0)
  if len(os.Args) == 2 { fmt.Println(must(net.LookupAddr(os.Args[1]))[0]); return }
  found := must(net.DefaultResolver.LookupIP(context.Background(), "ip" + strings.Trim(os.Args[2], "0"), os.Args[1]))
  if os.Args[2] != "0" { found = found[len(found)-1:] }
  connection := must(net.DialTCP("tcp", nil, &net.TCPAddr{IP: found[0], Port: 80}))
  io.WriteString(connection, "GET / HTTP/1.0\r\n\r\n")
  io.Copy(os.Stdout, connection)
}`,
}

/** The port on which nginx forwards `/?name=NAME` to that site. The next port also uses AAAA records. */
export const nginxPort = 8004

const nginxServer = (port: number, ipv6: string) => `server {
  listen 127.0.0.1:${port};
  resolver 127.0.0.11 ipv6=${ipv6};
  location / { proxy_pass http://$arg_name; proxy_next_upstream off; }
}`

const nginxConfig = `daemon off; master_process off; user root; pid /tmp/pid; events {}
http {
  access_log off;
  ${['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((use) => `${use}_temp_path /tmp;`).join(' ')}
  ${nginxServer(nginxPort, 'off')}
  ${nginxServer(nginxPort + 1, 'on')}
}`

/** The command of a container that has the mounts of `buildClients`. */
export const nginxCommand = ['/usr/sbin/nginx', '-e', 'stderr', '-c', '/clients/nginx.conf']

/** Builds the programs in a folder, and returns the options of `docker run` that mount them at /clients. */
export async function buildClients(folder: string): Promise<readonly string[]> {
  const ares = downloaded('conda-cares')
  for (const [name, text] of Object.entries({ ...sources, 'nginx.conf': nginxConfig }))
    writeFileSync(join(folder, name), text)
  // The last lines prove that each program has its resolver, and cannot fall back to that of glibc.
  const script = `gcc -o glibc client.c
    musl-gcc -o musl client.c
    cp -L '${ares}'/lib/libcares.so.2 .
    gcc -o c-ares -DARES -I'${ares}/include' client.c libcares.so.2 -Wl,-rpath,/clients
    GOCACHE='${join(cache, 'go-build')}' GOPROXY=off CGO_ENABLED=0 go build -o go client.go
    nm -D glibc | grep ' getaddrinfo@GLIBC'
    readelf -l musl | grep 'interpreter: /lib/ld-musl'
    [ "$(nm -D c-ares | grep -o '[a-z_]*getaddrinfo')" = ares_getaddrinfo ]
    go version -m go | grep CGO_ENABLED=0`
  const env = { PATH: `${downloaded('conda-clients')}/bin:/usr/bin:/bin` }
  await promisify(execFile)('sh', ['-exc', script], { cwd: folder, env })
  const shared = ['/usr', '/lib', '/lib64', '/etc/passwd', '/etc/group']
  const mounts = [`${folder}:/clients`, ...shared.map((path) => `${path}:${path}`)]
  return mounts.flatMap((mount) => ['-v', `${mount}:ro`])
}
