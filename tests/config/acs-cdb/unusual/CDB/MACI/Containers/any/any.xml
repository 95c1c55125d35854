<Container ImplLang="py"><DeployInfo Host="*"/></Container>
