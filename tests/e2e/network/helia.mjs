// Finds blocks through a DHT with Helia, and prints the hash of their data. Arguments: a DHT server, and the CIDs.
// With PROBE_MS, it prints which of the CIDs it gets in that time, after it has got the first.
// The default configuration of Helia would dial public hosts.
import { withBitswap } from '@helia/bitswap'
import { withLibp2pLight } from '@helia/libp2p'
import { identify } from '@libp2p/identify'
import { kadDHT } from '@libp2p/kad-dht'
import { noise } from '@libp2p/noise'
import { ping } from '@libp2p/ping'
import { tcp } from '@libp2p/tcp'
import { yamux } from '@libp2p/yamux'
import { multiaddr } from '@multiformats/multiaddr'
import { createHeliaLight } from 'helia'
import { CID } from 'multiformats/cid'
import { createHash } from 'node:crypto'

const [server, ...cids] = process.argv.slice(2)
const helia = withBitswap(withLibp2pLight(createHeliaLight(), {
  transports: [tcp()],
  connectionEncrypters: [noise()],
  streamMuxers: [yamux()],
  services: { identify: identify(), ping: ping(), dht: kadDHT({ clientMode: true }) }
}))
await helia.start()
await helia.libp2p.dial(multiaddr(server))
if (process.env.PROBE_MS) {
  const read = async (cid, signal) => {
    for await (const _ of helia.blockstore.get(CID.parse(cid), { signal }));
    console.log(cid)
  }
  await read(cids[0])
  await Promise.allSettled(cids.slice(1).map(cid => read(cid, AbortSignal.timeout(Number(process.env.PROBE_MS)))))
  process.exit(0)
}
const hash = createHash('sha256')
for (const cid of cids) {
  for await (const piece of helia.blockstore.get(CID.parse(cid))) hash.update(piece)
}
console.log(hash.digest('hex'))
process.exit(0)
