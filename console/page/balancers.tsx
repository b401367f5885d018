/** The page that edits load balancers, their members and their published ports. */
import type { PoolView, TopologyView } from '../../api/console-view.ts'
import type { PageProps } from '../agent.ts'
import { Badge, Choice, Field, type Fields, Form, PortField } from '../parts.tsx'
import { type Propose, useReview } from '../review.tsx'

/** Renders the page. */
export function Balancers({ view: { topology } }: PageProps) {
  const [propose, review] = useReview()
  const { pools, routers } = topology
  return (
    <>
      <h1>Load balancers</h1>
      <p>
        Docker manages the ports of <code>docker run -p</code>. To publish a port of a running
        container, add the container as a member here.
      </p>
      {pools.length === 0 && (
        <p class="empty">
          No load balancers exist.{routers.length === 0 ? ' Create a network first.' : ''}
        </p>
      )}
      {pools.map((pool) => (
        <Pool key={pool.id} pool={pool} propose={propose} />
      ))}
      {routers.length > 0 && (
        <>
          <h2>New load balancer</h2>
          <Form
            name="Create"
            submit={(fields) => propose(`Create ${fields('Name')}`, ...creation(fields, topology))}
          >
            <Field name="Name" hint="web" />
            <Choice name="Router" options={routers.map(({ name }) => name)} />
            <Field name="Address" hint="203.0.113.7" />
            <PortField name="Port" />
            <Choice name="Protocol" options={['tcp', 'udp']} />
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
const placeOf = (fields: Fields) => ({ address: fields('Address'), port: Number(fields('Port')) })

function creation(fields: Fields, { routers }: TopologyView): readonly object[] {
  const router = routers.find(({ name }) => name === fields('Router'))
  const [name, pool, loadBalancer] = [
    fields('Name'),
    crypto.randomUUID(),
    router?.balancer ?? crypto.randomUUID(),
  ]
  return [
    ...(router?.balancer === undefined
      ? [create('loadBalancer', { id: loadBalancer, router: router?.id })]
      : []),
    create('balancerPool', { id: pool, name, loadBalancer }),
    create('vip', {
      name,
      loadBalancer,
      pool,
      ...placeOf(fields),
      protocol: fields('Protocol'),
      persistence: 'none',
    }),
  ]
}

function Pool({
  pool: { id, name, isOfSwarm, members, vips },
  propose,
}: {
  pool: PoolView
  propose: Propose
}) {
  const add = (fields: Fields) =>
    propose(
      `Add a member to ${name}`,
      create('poolMember', { pool: id, ...placeOf(fields), weight: 1 }),
    )
  const remove = (what: string, kind: string, id: string) =>
    propose(`Remove ${what}`, { op: 'delete', kind, id, cascade: true })
  return (
    <fieldset class="card" aria-label={`Load balancer ${name}`} disabled={isOfSwarm}>
      <div class="row">
        <h2>
          {name} {isOfSwarm && <Badge tone="plain">managed by docker service update</Badge>}
        </h2>
        <button type="button" onClick={() => remove(name, 'balancerPool', id)}>
          Delete
        </button>
      </div>
      <h3>Members</h3>
      {members.length === 0 && <p>The pool has no members, so connections are rejected.</p>}
      {members.map(({ id, text, state }) => (
        <div class="row" key={id}>
          <span>
            {text} <Badge tone={state === 'active' ? 'good' : 'bad'}>{state}</Badge>
          </span>
          <button
            type="button"
            aria-label={`Remove ${text}`}
            onClick={() => remove(text, 'poolMember', id)}
          >
            Remove
          </button>
        </div>
      ))}
      <Form name={`Add a member to ${name}`} button="Add member" submit={add}>
        <Field name="Address" hint="10.1.0.2" />
        <PortField name="Port" />
      </Form>
      {vips.map((vip) => (
        <Vip key={vip.id} vip={vip} propose={propose} />
      ))}
    </fieldset>
  )
}

function Vip({
  vip: { id, etag, text, port, published },
  propose,
}: {
  vip: PoolView['vips'][number]
  propose: Propose
}) {
  // The patch replaces the whole list, so it is conditional on the version that was displayed.
  const set = (title: string, ports: typeof published) =>
    propose(title, { op: 'patch', kind: 'vip', id, ifMatch: etag, value: { published: ports } })
  const publish = (fields: Fields) => {
    const hostPort = Number(fields('Host port'))
    set(`Publish port ${hostPort}`, [
      ...published.filter((one) => one.hostPort !== hostPort),
      { hostPort, port: port || hostPort },
    ])
  }
  return (
    <>
      <h3>VIP {text}</h3>
      {published.map((one) => (
        <div class="row" key={one.hostPort}>
          <span>Published on host port {one.hostPort}</span>
          <button
            type="button"
            onClick={() =>
              set(
                `Unpublish port ${one.hostPort}`,
                published.filter((other) => other !== one),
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
