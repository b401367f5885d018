/** A console for up to ten applications with 200 containers and their traffic, on a store in memory. */
import { LoopbackConsole } from '../../../api/console-loopback.ts'
import type { Flow } from '../../../api/inspect-view.ts'
import { Scope } from '../../../runtime/scope.ts'
import { addressOf } from '../../../topology/cidr.ts'
import { openMemoryStore } from '../../../topology/store/memory.ts'
import { fill, host } from '../../bench/trace.ts'
import { consoleApi } from '../../diagnostics/console-api.ts'

/** Each line has a service, its replicas, its port and its servers. `!` marks a denial, and `?` an unused entry. */
const store = `edge 2 80 frontend
frontend 3 8080 cart catalog checkout currency ads recommend shipping !postgres
checkout 2 5050 cart catalog currency shipping payment email queue
cart 2 7070 redis
catalog 3 3550 postgres search
currency 1 7000 ?rates.example.org
ads 1 9555 !postgres !telemetry.vendor.io
recommend 2 8081 catalog
shipping 1 50051 postgres
payment 2 50052 postgres api.stripe.com
email 1 8082 smtp.mailgun.org
queue 1 5672
worker 3 9000 queue postgres
redis 1 6379
postgres 1 5432
search 1 9200
prometheus 1 9090 frontend checkout cart catalog payment
grafana 1 3000 prometheus
backup 1 9001 postgres s3.eu-central-1.amazonaws.com`

const feeds = `feeds.bbc.co.uk www.bbc.co.uk api.github.com codeload.github.com deb.debian.org security.debian.org
en.wikipedia.org de.wikipedia.org www.kernel.org lwn.net www.ietf.org nodejs.org api.weather.gov !ads.example.net`

const names = 'store news wiki photos mail chat forge media notes calendar'.split(' ')

function definitionOf(project: string, at: number): string {
  if (at === 0) return store
  if (at === 1)
    return `web 4 80 db store/search\ndb 1 5432\nfetcher 4 9000 db ${feeds.replace('\n', ' ')}`
  const denied = at % 3 === 0 ? '!store/postgres' : ''
  return `proxy 2 80 web\nweb 8 8080 db cache ${project === 'mail' ? '' : 'mail/proxy'} ${denied}
worker 8 9000 db cache updates.${project}.example\ndb 1 5432\ncache 1 6379`
}

function servicesOf(count: number) {
  let next = 0
  return names.slice(0, count).flatMap((project, at) =>
    definitionOf(project, at)
      .split('\n')
      .map((line) => {
        const [name = '', replicas, port, ...servers] = line.split(' ').filter(Boolean)
        const containers = Array.from({ length: Number(replicas) }, (_, index) => ({
          id: `e${next++}`,
          name: `${project}-${name}-${index + 1}`,
        }))
        const lists = { ingress: [] as string[], egress: [] as string[] }
        return { project, name, port: Number(port), servers, containers, lists }
      }),
  )
}

/** Starts the console. `connect` adds traffic from `PROJECT/SERVICE` to a server in the notation above. */
export async function openApplications(count: number) {
  const services = servicesOf(count)
  const topology = await openMemoryStore()
  await fill(topology, 200)
  const flows: Flow[] = []
  const find = (path: string) => services.find(({ project, name }) => `${project}/${name}` === path)
  const addressAt = (id: string) => addressOf(topology.get('endpoint', id)?.address ?? '')
  const connect = (from: string, word: string) => {
    const [client, name] = [find(from), word.replace(/^[!?]/, '')]
    const server = find(name) ?? find(`${client?.project}/${name}`)
    const port = server?.port ?? 443
    const [egress, ingress] = [`${server?.name ?? name}:${port}`, `${client?.name}:${port}`]
    const isDenied = word.startsWith('!')
    if (!isDenied) client?.lists.egress.push(egress)
    if (!isDenied) server?.lists.ingress.push(ingress)
    const outside = `44.1.${flows.length >> 8}.${flows.length & 255}`
    for (const [at, { id, name: container }] of (word.startsWith('?')
      ? []
      : (client?.containers ?? [])
    ).entries()) {
      const peer = server?.containers[at % server.containers.length]
      flows.push({
        ...{ from: container, src: addressAt(id), protocol: 'tcp', port, packets: 120 },
        ...(peer
          ? { to: peer.name, dst: addressAt(peer.id) }
          : { to: outside, dst: outside, dnsNames: [name] }),
        last: new Date().toISOString(),
        ...(isDenied
          ? {
              verdict: 'refused',
              cause: 'not in its egress list',
              deniedBy: peer ? ['egress', 'ingress'] : ['egress'],
            }
          : {
              verdict: 'passed',
              cause: '',
              allowingEntries: [
                { direction: 'egress', entry: egress },
                { direction: 'ingress', entry: ingress },
              ],
            }),
      })
    }
  }
  for (const { project, name, servers } of services)
    for (const word of servers) connect(`${project}/${name}`, word)
  await topology.transact((draft) => {
    for (const { id } of draft.list('network'))
      draft.put('dockerName', { id, host, names: [`net-${id}`] })
    for (const endpoint of draft.list('endpoint')) {
      const { id } = endpoint
      const owner = services.find(({ containers }) =>
        containers.some((container) => container.id === id),
      )
      if (owner === undefined) {
        for (const kind of ['endpoint', 'binding', 'port'] as const) draft.delete(kind, id)
        continue
      }
      const { project, name, containers, lists } = owner
      const own = containers.flatMap((container) => (container.id === id ? container.name : []))
      draft.put('dockerName', { id, host, names: own, service: { name, project } })
      draft.put('endpoint', {
        ...endpoint,
        policy: { ingress: [...new Set(lists.ingress)], egress: [...lists.egress] },
      })
    }
  })
  const scope = new Scope()
  scope.own(topology)
  const url = await new LoopbackConsole(consoleApi(scope, topology, host, flows)).open(0)
  return { url, connect, flows, close: () => scope.close() }
}
