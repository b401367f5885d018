/** Tests of the flows that the history omits as those of `midonet doctor`. */
import test from 'ava'
import { isDoctorsFlow } from '../../names/doctor-names.ts'

test('a flow is omitted only with both the names and the addresses of the doctor', (t) => {
  const flow = {
    from: 'midonet-doctor-1-a',
    to: 'midonet-doctor-1-b',
    src: '198.18.77.2',
    dst: '198.18.77.3',
  }
  t.true(isDoctorsFlow(flow))
  t.false(isDoctorsFlow({ ...flow, src: '10.1.0.2', dst: '10.1.0.3' }))
  t.false(isDoctorsFlow({ ...flow, to: 'db' }))
})
