import test from 'ava'
import { Engine } from '../../lab/engine.ts'
import { testServices } from '../../lab/suites/service-suite.ts'

testServices(test, { datapath: 'ebpf', open: () => Engine.open(), meters: true })
