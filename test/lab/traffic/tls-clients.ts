/** Real TLS clients. All except Java send a post-quantum key share, so their hellos need two segments. */
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { cache } from '../../../packaging/project.ts'
import { downloaded } from '../../downloads/catalog.ts'
import type { TlsSites } from './tls-sites.ts'

/**
 * The script of each client, for the folder of `prepareClients`. It requests the page of the site `$NAME` on `$COUNT`
 * connections in turn, and prints each page, or an error. It finds `$ADDRESS` in /etc/hosts, and trusts `$CA` or `$KEYS`.
 */
export const tlsClients = {
  curl: 'curl -sS --cacert "$CA" "https://$NAME/?close=[1-$COUNT]"',
  node: 'NODE_EXTRA_CA_CERTS=$CA node client.mjs',
  python: 'SSL_CERT_FILE=$CA python client.py',
  go: 'SSL_CERT_FILE=$CA ./client',
  java: 'java -XX:TieredStopAtLevel=1 -Djavax.net.ssl.trustStore=ca.jks Client',
  chromium: `case $ADDRESS in *:*) ADDRESS=[$ADDRESS] ;; esac
    chromium --headless --no-sandbox --disable-gpu --disable-background-networking --user-data-dir="$HOME" \
      --ignore-certificate-errors-spki-list="$KEYS" --host-resolver-rules="MAP $NAME $ADDRESS, MAP * ~NOTFOUND" \
      --dump-dom "https://$NAME/client.html?close#$COUNT" 2>&1 | grep -oE 'Page of [a-z.]+|ERR_[A-Z_]+'`,
} as const

const sources = {
  'client.mjs': `import { get } from 'node:https'
import { once } from 'node:events'
import { text } from 'node:stream/consumers'
for (let left = process.env.COUNT; left > 0; left--)
  console.log(await text((await once(get('https://' + process.env.NAME + '/?close'), 'response'))[0]))`,
  'client.py': `import os, urllib.request
for _ in range(int(os.environ['COUNT'])):
    print(urllib.request.urlopen('https://' + os.environ['NAME'] + '/?close').read())`,
  'client.go': String.raw`package main
import ("crypto/tls"; "io"; "os"; "strconv")
func main() {
  for left, _ := strconv.Atoi(os.Getenv("COUNT")); left > 0; left-- {
    connection, failure := tls.Dial("tcp", os.Getenv("NAME") + ":443", nil)
    if failure != nil { panic(failure) }
    io.WriteString(connection, "GET / HTTP/1.0\r\n\r\n")
    io.Copy(os.Stdout, connection)
    connection.Close()
  }
}`,
  'Client.java': `class Client {
  public static void main(String[] words) throws Exception {
    var url = java.net.URI.create("https://" + System.getenv("NAME") + "/?close").toURL();
    for (int left = Integer.parseInt(System.getenv("COUNT")); left > 0; left--)
      try (var page = url.openStream()) { page.transferTo(System.out); }
  }
}`,
}

const chromiumPage = `<body><script>
for (let left = location.hash.slice(1); left > 0; left--) {
  const request = new XMLHttpRequest()
  request.open('GET', '/?close=' + left, false)
  request.send()
  document.body.append(request.responseText)
}
</script>`

/** Builds the clients in the root of the sites, and returns the environment of their scripts. */
export async function prepareClients(sites: TlsSites): Promise<Readonly<Record<string, string>>> {
  const PATH = `${downloaded('conda-clients')}/bin:/usr/sbin:/usr/bin:/sbin:/bin`
  const env = { PATH, CA: sites.caFile, KEYS: sites.keyDigests.join() }
  for (const [name, text] of Object.entries({ ...sources, 'client.html': chromiumPage }))
    writeFileSync(join(sites.root, name), text)
  // Go would otherwise compile its standard library in each run.
  const script = `GOCACHE='${join(cache, 'go-build')}' GOPROXY=off CGO_ENABLED=0 go build client.go
    javac Client.java
    keytool -importcert -noprompt -file "$CA" -keystore ca.jks -storetype JKS -storepass unused`
  await promisify(execFile)('sh', ['-ec', script], { cwd: sites.root, env })
  return env
}
