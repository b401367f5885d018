/** A service that moves between the hosts of the network `shop`, and what its clients see. */
import { lookUp } from '../dns-upstream.ts'
import { type Engine, image } from '../engine.ts'
import { slowness } from '../slowness.ts'

/** Starts a web server whose page is the name of its host, and returns its address. */
export async function serve(engine: Engine, name: string, ...flags: string[]): Promise<string> {
  const script = `echo ${(await engine.run('hostname')).stdout.trim()} >/www/index.html; exec httpd -f -h /www`
  const run = ['run', '-d', '--name', name, '--network', 'shop', '--stop-signal', 'KILL', ...flags]
  await engine.mustDocker(...run, image, 'sh', '-c', script)
  return engine.address(name, 'shop')
}

/** Returns the page that a container gets by name, or no text. */
export async function fetchPage(engine: Engine, client: string, name: string): Promise<string> {
  const script = `printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w ${2 * slowness} ${name} 80 | tail -n 1`
  return (await engine.exec(client, 'sh', '-c', script)).stdout.trim()
}

/** Returns the addresses of a name in a container's hosts file, and in the answer of its DNS server. */
export async function addressesOf(engine: Engine, client: string, name: string) {
  const lines = (await engine.exec(client, 'cat', '/etc/hosts')).stdout.split('\n')
  const file = lines.map((line) => line.split(/\s+/)).filter((words) => words.includes(name))
  const answer = await lookUp(await engine.namespaceOf(client), '127.0.0.11', name)
  return { file: file.map(([address = '']) => address), dns: [...answer.addresses] }
}
