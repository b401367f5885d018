/** The page that edits load balancers, their pools, their members and their published ports. */
import type { TopologyView } from '../../api/console-view.ts'
import type { BalancerSummary, PoolSummary } from '../../api/inspect-view.ts'
import type { PageProps } from '../agent.ts'
import { ContainerLink } from '../links.tsx'
import {
  Badge,
  Choice,
  Field,
  type Fields,
  Form,
  InputError,
  PortField,
  usePages,
} from '../parts.tsx'
import { type Propose, useReview } from '../review.tsx'

/** The number of pools of a load balancer shown initially and added by "Show more". */
const poolsShown = 10

interface BalancerProps {
  readonly balancer: BalancerSummary
  readonly topology: TopologyView
  readonly propose: Propose
}

/** Renders the page. */
export function Balancers({ view: { topology } }: PageProps) {
  const [propose, review] = useReview(topology)
  const { balancers, routers } = topology
  // A router has at most one load balancer.
  const free = routers.filter(({ id }) => !balancers.some(({ router }) => router?.id === id))
  const add = (fields: Fields) => {
    const id = crypto.randomUUID()
    const name = fields('Name')
    const router = free.find((router) => router.name === fields('Router'))?.id
    const balancer = create('loadBalancer', { id, name, router })
    propose(`Create load balancer ${name}`, balancer, ...poolCreation(id, fields))
  }
  return (
    <>
      <h1>Load balancers</h1>
      <p>
        Docker manages the ports of <code>docker run -p</code>. To publish a port of a running
        container, add the container as a member here.
      </p>
      {balancers.length === 0 && (
        <p class="empty">
          No load balancers exist.{routers.length === 0 ? ' Create a network first.' : ''}
        </p>
      )}
      {balancers.map((balancer) => (
        <Balancer key={balancer.id} balancer={balancer} topology={topology} propose={propose} />
      ))}
      {free.length > 0 && (
        <>
          <h2>New load balancer</h2>
          <Form name="Create" submit={add}>
            <Field name="Name" hint="front" />
            <Choice name="Router" options={free.map(({ name }) => name)} />
            <VipFields />
          </Form>
        </>
      )}
      {review}
    </>
  )
}

const create = (kind: string, value: object) => ({
  op: 'create',
  kind,
  value: { adminUp: true, ...value },
})
const removal = (kind: string, id: string) => ({ op: 'delete', kind, id, cascade: true })

function VipFields() {
  return (
    <>
      <Field name="Address" hint="Virtual IP, such as 203.0.113.7" />
      <PortField name="Port" />
      <Choice name="Protocol" options={['tcp', 'udp']} />
    </>
  )
}

function poolCreation(loadBalancer: string, fields: Fields): readonly object[] {
  const name = fields('Name')
  const pool = crypto.randomUUID()
  return [
    create('balancerPool', { id: pool, name, loadBalancer }),
    create('vip', {
      name,
      loadBalancer,
      pool,
      persistence: 'none',
      address: fields('Address'),
      port: Number(fields('Port')),
      protocol: fields('Protocol'),
    }),
  ]
}

function Balancer(props: BalancerProps) {
  const { balancer, propose } = props
  const { id, router, isUp, pools, name = `Unnamed` } = balancer
  const [shown, more] = usePages(pools, 'pool', poolsShown)
  const remove = () => propose(`Delete load balancer ${name}`, removal('loadBalancer', id))
  const add = (fields: Fields) =>
    propose(`Create pool ${fields('Name')}`, ...poolCreation(id, fields))
  return (
    <section class="card" aria-label={`Load balancer ${balancer.name ?? id}`}>
      <div class="title">
        <h2>
          {name} <Badge tone="plain">{router ? `router ${router.name}` : 'no router'}</Badge>{' '}
          {!isUp && <Badge tone="bad">down</Badge>}
        </h2>
        {!pools.some(({ isOfSwarm }) => isOfSwarm) && (
          <button type="button" onClick={remove}>
            Delete
          </button>
        )}
      </div>
      {shown.map((pool) => (
        <Pool key={pool.id} pool={pool} {...props} />
      ))}
      {more}
      <details>
        <summary>New pool</summary>
        <Form name={`Add a pool to ${name}`} button="Add pool" submit={add}>
          <Field name="Name" hint="web" />
          <VipFields />
        </Form>
      </details>
    </section>
  )
}

function Pool(props: BalancerProps & { pool: PoolSummary }) {
  const { pool, propose } = props
  const { id, name, isUp, isOfSwarm, monitor, vips } = pool
  return (
    <fieldset class="pool" aria-label={`Pool ${name}`} disabled={isOfSwarm}>
      <div class="title">
        <h3>
          Pool {name} {!isUp && <Badge tone="bad">down</Badge>}
          {isOfSwarm && <Badge tone="plain">managed by Swarm</Badge>}
        </h3>
        <button
          type="button"
          onClick={() => propose(`Delete pool ${name}`, removal('balancerPool', id))}
        >
          Delete pool
        </button>
      </div>
      <p class="hint">{monitor ? `Health monitor ${monitor}` : 'No health monitor'}</p>
      <div class="columns">
        <Members {...props} />
        <div>
          {vips.length === 0 && <p class="hint">The pool has no VIP, so it receives no traffic.</p>}
          {vips.map((vip) => (
            <Vip key={vip.id} vip={vip} propose={propose} />
          ))}
        </div>
      </div>
    </fieldset>
  )
}

function Members({ pool, balancer, topology, propose }: BalancerProps & { pool: PoolSummary }) {
  const [shown, more] = usePages(pool.members, 'member')
  const title = `Add a member to ${pool.name}`
  const add = (fields: Fields) => {
    const address = memberAddress(fields('Member'), balancer, topology)
    const port = Number(fields('Port'))
    propose(title, create('poolMember', { pool: pool.id, address, port, weight: 1 }))
  }
  return (
    <div>
      <h4>Members</h4>
      {shown.length === 0 && (
        <p class="hint">The pool has no members, so connections are rejected.</p>
      )}
      {shown.map(({ id, text, container, weight, state }) => (
        <div class="row" key={id}>
          <span>
            {container ? <ContainerLink container={container} /> : 'No container'}{' '}
            <Badge tone={state === 'active' ? 'good' : 'bad'}>{state}</Badge>
            <small>{`${text}, weight ${weight}`}</small>
          </span>
          <button
            type="button"
            aria-label={`Remove ${text}`}
            onClick={() => propose(`Remove ${text}`, removal('poolMember', id))}
          >
            Remove
          </button>
        </div>
      ))}
      {more}
      <Form name={title} button="Add member" submit={add}>
        <Field name="Member" hint="Container or address" />
        <PortField name="Port" />
      </Form>
    </div>
  )
}

/** Returns an IPv4 address as it is, and else the address of the named container behind the balancer's router. */
function memberAddress(
  text: string,
  { router }: BalancerSummary,
  { containers, networks }: TopologyView,
): string {
  if (/^[\d.]+$/.test(text)) return text
  const attached = networks.filter(({ routers }) => routers.some(({ id }) => id === router?.id))
  const [address, other] = containers
    .flatMap(({ name, endpoints }) => (name === text ? endpoints : []))
    .flatMap(({ bridge, addresses }) => (attached.some(({ id }) => id === bridge) ? addresses : []))
    .filter((address) => !address.includes(':'))
  if (address !== undefined && other === undefined) return address
  throw new InputError(
    other === undefined
      ? `No container behind this router is named “${text}”. Enter a container or an IPv4 address.`
      : `${text} has several addresses. Enter one of them, such as ${address}.`,
  )
}

function Vip({
  vip: { id, etag, text, port, isUp, published },
  propose,
}: {
  vip: PoolSummary['vips'][number]
  propose: Propose
}) {
  // The patch replaces the whole list, so it is conditional on the version that was displayed.
  const set = (title: string, ports: typeof published) =>
    propose(title, { op: 'patch', kind: 'vip', id, ifMatch: etag, value: { published: ports } })
  const publish = (fields: Fields) => {
    const hostPort = Number(fields('Host port'))
    set(`Publish port ${hostPort}`, [
      ...published.filter((publication) => publication.hostPort !== hostPort),
      { hostPort, port: port || hostPort },
    ])
  }
  return (
    <>
      <h4>
        VIP {text} {!isUp && <Badge tone="bad">down</Badge>}
      </h4>
      {published.map((publication) => (
        <div class="row" key={publication.hostPort}>
          <span>Published on host port {publication.hostPort}</span>
          <button
            type="button"
            onClick={() =>
              set(
                `Unpublish port ${publication.hostPort}`,
                published.filter((other) => other !== publication),
              )
            }
          >
            Unpublish
          </button>
        </div>
      ))}
      <Form name={`Publish ${text}`} button="Publish" submit={publish}>
        <PortField name="Host port" />
      </Form>
    </>
  )
}
