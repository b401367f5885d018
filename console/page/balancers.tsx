/** The page that edits load balancers, their pools, their members and their published ports. */
import type { TopologyView } from '../../api/console-view.ts'
import type { BalancerSummary, PoolSummary } from '../../api/inspect-view.ts'
import { memberConditionTexts } from '../../topology/member-text.ts'
import type { PageProps } from '../agent.ts'
import { ContainerLink } from '../links.tsx'
import {
  Badge,
  Choice,
  current,
  Field,
  type Fields,
  Form,
  InputError,
  NumberField,
  usePages,
} from '../parts.tsx'
import { type Propose, usePropose } from '../review.tsx'

/** The number of pools of a load balancer shown initially and added by "Show more". */
const poolsShown = 10

interface BalancerProps {
  readonly balancer: BalancerSummary
  readonly topology: TopologyView
  /** Undefined for a read-only token. */
  readonly propose: Propose | undefined
}

/** Renders the page. */
export function Balancers({ view }: PageProps) {
  const { topology, hosts } = view
  const propose = usePropose(view)
  const { balancers, routers } = topology
  // A router has at most one load balancer.
  const free = routers.filter(({ id }) => !balancers.some(({ router }) => router?.id === id))
  const add = (fields: Fields) => {
    const id = crypto.randomUUID()
    const name = fields('Name')
    const router = free.find((router) => router.name === fields('Router'))?.id
    const balancer = create('loadBalancer', { id, name, router })
    return propose?.(`Create load balancer ${name}`, (now) => [
      balancer,
      ...poolCreation(id, fields, now, router),
    ])
  }
  return (
    <>
      <h1>Load balancers</h1>
      <p>
        Docker manages the ports of <code>docker run -p</code>. To publish a port of a running
        container, add the container as a member here. A Compose service needs only the label{' '}
        <code>org.midonet.vip</code>.
      </p>
      {hosts.flatMap(({ name, report }) =>
        // A report has only the texts of its problems (`vip-port-taken`).
        (report?.problems ?? [])
          .filter((problem) => /^VIP .* is not published on this host/.test(problem))
          .map((problem) => (
            <p class="notice bad" key={`${name} ${problem}`}>
              <strong>{name}:</strong> {problem}
            </p>
          )),
      )}
      {balancers.length === 0 && (
        <p class="empty">
          No load balancers exist.{routers.length === 0 ? ' Create a network first.' : ''}
        </p>
      )}
      {balancers.map((balancer) => (
        <Balancer key={balancer.id} balancer={balancer} topology={topology} propose={propose} />
      ))}
      {propose && free.length > 0 && (
        <>
          <h2>New load balancer</h2>
          <Form name="Create" submit={add}>
            <Field name="Name" hint="front" />
            <Choice name="Router" options={free.map(({ name }) => name)} />
            <VipFields />
          </Form>
        </>
      )}
    </>
  )
}

const create = (kind: string, value: object) => ({
  op: 'create',
  kind,
  value: { id: crypto.randomUUID(), adminUp: true, ...value },
})
const removal = (kind: string, id: string) => ({ op: 'delete', kind, id, cascade: true })

/** A monitor with a name or with other pools outlives the pool. */
function monitorRemoval({ id }: PoolSummary, { ownMonitors }: TopologyView): readonly object[] {
  const monitor = ownMonitors[id]
  return monitor === undefined ? [] : [removal('healthMonitor', monitor)]
}

function VipFields() {
  return (
    <>
      <Field name="Address" hint="Virtual IP, such as 203.0.113.7" />
      <NumberField name="Port" />
      <Choice name="Protocol" options={['tcp', 'udp']} />
    </>
  )
}

function poolCreation(
  loadBalancer: string,
  fields: Fields,
  topology: TopologyView,
  router: string | undefined,
): readonly object[] {
  const name = fields('Name')
  const owner = placesBehind(router, topology).find(({ address }) => address === fields('Address'))
  if (owner !== undefined)
    throw new InputError(`Container ${owner.name} has ${owner.address}. Enter a free address.`)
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
  const { id, router, isUp, pools } = balancer
  const hasGenerated = pools.some(({ isGenerated }) => isGenerated)
  const name = balancer.name ?? (hasGenerated ? 'Services' : 'Unnamed')
  const [shown, more] = usePages(pools, 'pool', poolsShown)
  const remove = () =>
    propose?.(`Delete load balancer ${name}`, (now) => [
      removal('loadBalancer', id),
      ...current(now.balancers, balancer).pools.flatMap((pool) => monitorRemoval(pool, now)),
    ])
  const add = (fields: Fields) =>
    propose?.(`Create pool ${fields('Name')}`, (now) => poolCreation(id, fields, now, router?.id))
  return (
    <section
      class="card"
      aria-label={`Load balancer ${balancer.name ?? (hasGenerated ? router?.name : id)}`}
    >
      <div class="title">
        <h2>
          {name} <Badge tone="plain">{router ? `router ${router.name}` : 'no router'}</Badge>{' '}
          {!isUp && <Badge tone="bad">down</Badge>}
        </h2>
        {propose && !hasGenerated && (
          <button type="button" onClick={remove}>
            Delete
          </button>
        )}
      </div>
      {shown.map((pool) => (
        <Pool key={pool.id} pool={pool} {...props} />
      ))}
      {more}
      {propose && (
        <details>
          <summary>New pool</summary>
          <Form name={`Add a pool to ${name}`} button="Add pool" submit={add}>
            <Field name="Name" hint="web" />
            <VipFields />
          </Form>
        </details>
      )}
    </section>
  )
}

function Pool(props: BalancerProps & { pool: PoolSummary }) {
  const { pool, propose } = props
  const { id, name, isUp, isOfSwarm, isGenerated, vips } = pool
  const remove = () =>
    propose?.(`Delete pool ${name}`, (now) => [
      removal('balancerPool', id),
      ...monitorRemoval(pool, now),
    ])
  return (
    <fieldset class="pool" aria-label={`Pool ${name}`}>
      <div class="title">
        <h3>
          Pool {name} {!isUp && <Badge tone="bad">down</Badge>}
          {isGenerated && <Badge tone="plain">managed by {isOfSwarm ? 'Swarm' : 'a label'}</Badge>}
        </h3>
        {propose && !isGenerated && (
          <button type="button" onClick={remove}>
            Delete pool
          </button>
        )}
      </div>
      {!isGenerated && <HealthCheck pool={pool} propose={propose} />}
      <div class="columns">
        <Members {...props} />
        <div>
          {vips.length === 0 && <p class="hint">The pool has no VIP, so it receives no traffic.</p>}
          {isGenerated ? (
            <ServiceVip pool={pool} />
          ) : (
            vips.map((vip) => <Vip key={vip.id} vip={vip} propose={propose} />)
          )}
        </div>
      </div>
    </fieldset>
  )
}

function HealthCheck({ pool, propose }: { pool: PoolSummary; propose: Propose | undefined }) {
  const { id, name, monitor, vips } = pool
  const set = (title: string, monitor?: ReturnType<typeof create>) =>
    propose?.(title, (now) => [
      ...(monitor ? [monitor] : []),
      {
        op: 'patch',
        kind: 'balancerPool',
        id,
        value: { healthMonitor: monitor?.value.id ?? null },
      },
      ...monitorRemoval(pool, now),
    ])
  const title = `Add a health check to ${name}`
  const add = (fields: Fields) =>
    set(
      title,
      create('healthMonitor', {
        kind: 'tcp',
        delaySeconds: Number(fields('Interval (s)')),
        timeoutSeconds: Number(fields('Timeout (s)')),
        maxRetries: Number(fields('Failures')),
      }),
    )
  if (monitor !== undefined)
    return (
      <div class="row">
        <span>Health check: {monitor}</span>
        {propose && (
          <button type="button" onClick={() => set(`Remove the health check of ${name}`)}>
            Remove check
          </button>
        )}
      </div>
    )
  const warning =
    'No health check, so a member gets connections even if nothing listens on its port.'
  if (!propose) return <p class="hint">{warning}</p>
  return (
    <>
      <p class="hint">{warning}</p>
      <details>
        <summary>New health check</summary>
        <p class="hint">
          The check opens a TCP connection to the port of each member.
          {vips.some(({ protocol }) => protocol === 'udp') && ' A member with only UDP fails it.'}
        </p>
        <Form name={title} button="Add check" submit={add}>
          <NumberField name="Interval (s)" max={3600} value={5} />
          <NumberField name="Timeout (s)" max={600} value={3} />
          <NumberField name="Failures" max={100} value={3} />
        </Form>
      </details>
    </>
  )
}

function Members({ pool, balancer, propose }: BalancerProps & { pool: PoolSummary }) {
  const ordered = pool.members
    .filter(({ copyOf }) => copyOf === undefined)
    .flatMap((member) => [member, ...pool.members.filter(({ copyOf }) => copyOf === member.id)])
  const [shown, more] = usePages(ordered, 'member')
  const title = `Add a member to ${pool.name}`
  const add = (fields: Fields) =>
    propose?.(title, (now) => {
      const place = memberFields(fields('Member'), balancer, now)
      const port = Number(fields('Port'))
      return [create('poolMember', { pool: pool.id, ...place, port, weight: 1 })]
    })
  return (
    <div>
      <h4>Members</h4>
      {shown.length === 0 && (
        <p class="hint">The pool has no members, so connections are rejected.</p>
      )}
      {shown.map((member) => (
        <Member key={member.id} member={member} propose={pool.isGenerated ? undefined : propose} />
      ))}
      {more}
      {propose && !pool.isGenerated && (
        <Form name={title} button="Add member" submit={add}>
          <Field name="Member" hint="Container, service or address" />
          <NumberField name="Port" />
        </Form>
      )}
    </div>
  )
}

/** Without `propose`, the member is read-only. So is a further replica, which follows the member above it. */
function Member({
  member: { id, text, container, weight, condition, follows, copyOf },
  propose,
}: {
  member: PoolSummary['members'][number]
  propose: Propose | undefined
}) {
  const isTransient = ['starting', 'stopping', 'drained'].includes(condition)
  const removed = `Remove ${follows ?? text}`
  const details = [
    ...(container ? [`on ${container.host}`] : []),
    ...(condition === 'stopped' ? [] : [text]),
    `weight ${weight}`,
    ...(follows ? [`follows ${follows}`] : []),
  ]
  return (
    <div class={copyOf ? 'row replica' : 'row'}>
      <span>
        {container ? <ContainerLink container={container} /> : (follows ?? text)}{' '}
        <Badge tone={condition === 'active' ? 'good' : isTransient ? 'plain' : 'bad'}>
          {memberConditionTexts[condition]}
        </Badge>
        <small>{details.join(', ')}</small>
      </span>
      {propose && !copyOf && (
        <button
          type="button"
          aria-label={removed}
          onClick={() => propose(removed, () => [removal('poolMember', id)])}
        >
          Remove
        </button>
      )}
    </div>
  )
}

/** Lists the IPv4 addresses of the containers on a router's networks. */
function placesBehind(router: string | undefined, { containers, networks }: TopologyView) {
  const attached = networks.filter(({ routers }) => routers.some(({ id }) => id === router))
  return containers.flatMap(({ endpoints, ...container }) =>
    endpoints
      .filter(({ bridge }) => attached.some(({ id }) => id === bridge))
      .flatMap(({ id, addresses }) => addresses.map((address) => ({ endpoint: id, address })))
      .flatMap((place) => (place.address.includes(':') ? [] : { ...container, ...place })),
  )
}

/** Returns the fields of a member that is an IPv4 address, or that follows a container or a service. */
function memberFields(text: string, { router }: BalancerSummary, topology: TopologyView): object {
  if (/^[\d.]+$/.test(text)) return { address: text }
  const places = placesBehind(router?.id, topology)
  const exact = places.filter(({ name }) => name === text)
  const ofService = places.filter(
    ({ project, service }) => service === text || `${project}/${service}` === text,
  )
  const [first] = [...exact, ...ofService]
  if (first === undefined)
    throw new InputError(
      `No container behind this router is named “${text}”. Enter a container, a service or an IPv4 address.`,
    )
  const { address, endpoint, isInterface, service, project } = first
  // A bound interface has no container to follow.
  if (isInterface) return { address }
  if (exact.length > 0) return { container: text, address, endpoint }
  if (ofService.some((other) => other.project !== project))
    throw new InputError(`Several projects have ${text}. Enter one, such as ${project}/${text}.`)
  return { container: service, project, address, endpoint }
}

/** The VIPs of a service have one address for both protocols and all ports. */
function ServiceVip({ pool: { names, vips } }: { pool: PoolSummary }) {
  return (
    <>
      <h4>VIP {vips[0]?.address}</h4>
      <p class="hint">All TCP and UDP ports, by the name {names.toReversed().join(' or ')}</p>
      {vips.flatMap(({ protocol, published }) =>
        published.map(({ hostPort, port }) => (
          <div class="row" key={`${hostPort}/${protocol}`}>
            {`Port ${port}/${protocol} is published on host port ${hostPort}`}
          </div>
        )),
      )}
    </>
  )
}

function Vip({ vip, propose }: { vip: PoolSummary['vips'][number]; propose: Propose | undefined }) {
  const { id, text, port, isUp, published } = vip
  const set = (title: string, hostPort: number, added: typeof published) =>
    propose?.(title, ({ balancers }) => {
      const all = balancers.flatMap(({ pools }) => pools.flatMap(({ vips }) => vips))
      const { etag, published: before } = current(all, vip)
      const value = { published: [...before.filter((one) => one.hostPort !== hostPort), ...added] }
      // The patch replaces the whole list, so it is conditional on the version that was read.
      return [{ op: 'patch', kind: 'vip', id, ifMatch: etag, value }]
    })
  const publish = (fields: Fields) => {
    const hostPort = Number(fields('Host port'))
    return set(`Publish port ${hostPort}`, hostPort, [{ hostPort, port: port || hostPort }])
  }
  return (
    <>
      <h4>
        VIP {text} {!isUp && <Badge tone="bad">down</Badge>}
      </h4>
      {published.map(({ hostPort }) => (
        <div class="row" key={hostPort}>
          <span>Published on host port {hostPort}</span>
          {propose && (
            <button type="button" onClick={() => set(`Unpublish port ${hostPort}`, hostPort, [])}>
              Unpublish
            </button>
          )}
        </div>
      ))}
      {propose && (
        <Form name={`Publish ${text}`} button="Publish" submit={publish}>
          <NumberField name="Host port" />
        </Form>
      )}
    </>
  )
}
