/**
 * Stubs of the Keystone and Nova calls that Neutron and Octavia need. Keystone checks no password: a token is
 * `USER:PROJECT`, and users whose names begin with `admin` are administrators.
 */
import { createHmac, randomUUID } from 'node:crypto'
import { once } from 'node:events'
import express from 'express'
import { storeAddress } from '../hosts.ts'

export const servicesUrl = `http://${storeAddress}:5000`
export const neutronUrl = `http://${storeAddress}:9696`
export const octaviaUrl = `http://${storeAddress}:9876`
export const metadataSecret = 'shared with nova'

const domain = { id: 'default', name: 'Default' }
const urls = {
  network: neutronUrl,
  'load-balancer': octaviaUrl,
  identity: `${servicesUrl}/v3`,
  compute: `${servicesUrl}/compute`,
}
const catalog = Object.entries(urls).map(([type, url]) => ({
  ...{ type, id: type, name: type },
  endpoints: ['public', 'internal', 'admin'].map((scope) => ({
    id: scope,
    interface: scope,
    region: 'regionOne',
    region_id: 'regionOne',
    url,
  })),
}))

function describe(token: string): object {
  const [user = '', project = ''] = token.split(':')
  const roles = [...(user.startsWith('admin') ? ['admin', 'service'] : []), 'member', 'reader']
  return {
    token: {
      ...{ methods: ['password'], audit_ids: ['none'], catalog },
      issued_at: '2020-01-01T00:00:00.000000Z',
      expires_at: '2099-01-01T00:00:00.000000Z',
      roles: roles.map((name) => ({ id: name, name })),
      user: { id: user, name: user, domain },
      project: { id: project, name: project, domain },
    },
  }
}

export interface Services {
  /** The events that Neutron has sent to Nova, such as `network-vif-plugged PORT`. */
  readonly events: readonly string[]
  close(): void
}

/** Listens at `servicesUrl`. */
export async function startServices(): Promise<Services> {
  const events: string[] = []
  const app = express().use(express.json())
  app.post('/v3/auth/tokens', ({ body: { auth } }, response) => {
    const { name, id } = auth.identity.password.user
    const token = `${name ?? id}:${auth.scope?.project?.name ?? auth.scope?.project?.id ?? name}`
    response.status(201).set('X-Subject-Token', token).json(describe(token))
  })
  app.get('/v3/auth/tokens', (request, response) => {
    response.json(describe(request.get('X-Subject-Token') ?? ''))
  })
  app.post('/v3/projects', ({ body }, response) => {
    response
      .status(201)
      .json({ project: { ...body.project, id: randomUUID().replaceAll('-', '') } })
  })
  app.delete('/v3/projects/:id', (_, response) => void response.status(204).end())
  app.get(['/', '/v3', '/v3/domains'], (_, response) => {
    const version = { id: 'v3.14', status: 'stable', links: [{ rel: 'self', href: urls.identity }] }
    response.json({ version, versions: { values: [version] }, domains: [domain] })
  })
  app.post('/compute/os-server-external-events', ({ body }, response) => {
    const received: { name: string; tag: string }[] = body.events
    events.push(...received.map(({ name, tag }) => `${name} ${tag}`))
    response.json({ events: received.map((notification) => ({ ...notification, code: 200 })) })
  })
  app.get('/latest/meta-data/instance-id', (request, response) => {
    const [instance = '', ...rest] = ['Instance-ID', 'Tenant-ID', 'Forwarded-For'].map((name) =>
      request.get(`X-${name}`),
    )
    const signature = createHmac('sha256', metadataSecret).update(instance).digest('hex')
    const isSigned = request.get('X-Instance-ID-Signature') === signature
    response.status(isSigned ? 200 : 403).send([instance, ...rest].join(' '))
  })
  const server = app.listen(Number(new URL(servicesUrl).port), storeAddress)
  await once(server, 'listening')
  return { events, close: () => server.close().closeAllConnections() }
}
