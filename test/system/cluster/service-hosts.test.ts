/** The DHCP, MTU and QoS suite on three hosts. */
import test from 'ava'
import { openSpread } from '../../lab/hosts/spread.ts'
import { testServices } from '../../lab/suites/service-suite.ts'

testServices(test, { datapath: 'ebpf', open: () => openSpread('ebpf'), meters: true })
