/** The hosts of replicas in the output of `midonet flows`. */
import test from 'ava'
import { type FlowsResponse, formatFlows } from '../../cli/midonet/flow-view.ts'

const time = new Date().toISOString()
const flows: FlowsResponse['flows'] = ['h1', 'h2'].map((host, at) => ({
  ...{ from: 'shop-web-1', src: `10.1.0.${at + 3}`, fromContainer: { network: 'shop', host } },
  ...{ to: 'shop-db-1', dst: '10.1.0.2', toContainer: { network: 'shop', host: 'h3' } },
  ...{ protocol: 'tcp', port: 5432, verdict: 'passed', cause: '', packets: 1 },
  ...{ first: time, last: time, host: at === 0 ? 'h1' : 'h3' },
}))

test('replicas of one name have their hosts, and so has a container outside the HOST column', (t) => {
  const wide = formatFlows({ flows, isCut: false }, false)
  t.regex(wide, /^h1 .* shop-web-1 on h1 +shop-db-1 on h3 +tcp/m)
  t.regex(wide, /^h3 .* shop-web-1 on h2 +shop-db-1 +tcp/m)
  t.regex(
    formatFlows({ flows, isCut: false }, false, 80),
    /shop-web-1 on h2 +shop-db-1 +tcp.*\n.*shop-web-1 on h1 +shop-db-1 +tcp/,
  )
})
